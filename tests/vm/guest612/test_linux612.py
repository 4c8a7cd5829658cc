# SPDX-License-Identifier: BSD-2-Clause
"""Tests Debian 13's Linux 6.12, whose verifier refuses code that older and newer ones accept."""

import os

import pytest

from tests.vm.verifier import OBJECTS, assert_accepted

pytestmark = pytest.mark.core


def test_guest_runs_linux_6_12():
    assert os.uname().release.startswith("6.12.")


@pytest.mark.parametrize("name", OBJECTS)
def test_verifier_accepts_every_program(name):
    assert_accepted(name)
