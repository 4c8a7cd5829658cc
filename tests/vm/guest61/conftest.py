# SPDX-License-Identifier: BSD-2-Clause
"""Reuses the fixtures of `guest/` for the guest that runs Linux 6.1, and compiles for it."""

from __future__ import annotations

import pytest

from tests import bpf_builds
from tests.vm.conftest import IN_GUEST
from tests.vm.guest.conftest import host_link, no_kernel_errors

__all__ = ["host_link", "no_kernel_errors"]


def pytest_collection_finish(session: pytest.Session) -> None:
    """Compiles the objects for weakly ordered CPUs before the boot: a guest has no compiler."""
    needs = (getattr(item, "fixturenames", ()) for item in session.items)
    if not IN_GUEST and any("weakly_ordered_objects" in names for names in needs):
        bpf_builds.weakly_ordered()
