# SPDX-License-Identifier: BSD-2-Clause
"""Fails a test during which the guest's kernel logs an error."""

import pytest


@pytest.fixture(autouse=True)
def no_kernel_errors(pop):
    pop.guest.ask("kernel_complaints")
    yield
    assert pop.guest.ask("kernel_complaints") == []
