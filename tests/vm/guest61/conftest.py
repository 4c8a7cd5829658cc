# SPDX-License-Identifier: BSD-2-Clause
"""Reuses the fixtures of `guest/` for the guest that runs Linux 6.1, and compiles for it."""

from __future__ import annotations

import pytest

from tests import bpf_builds
from tests.not_run import needs_of
from tests.vm.conftest import IN_GUEST
from tests.vm.guest.conftest import host_link, no_kernel_errors
from tools import needs

__all__ = ["host_link", "no_kernel_errors"]


def pytest_collection_finish(session: pytest.Session) -> None:
    """Compiles the variants of the objects before the boot, because a guest has no compiler."""
    if IN_GUEST or session.config.option.collectonly:
        return
    for item in session.items:
        fixtures = getattr(item, "fixturenames", ())
        if "weakly_ordered_objects" in fixtures:
            bpf_builds.weakly_ordered()
        if "newer_build" in fixtures and not needs.missing(*needs_of(item)):
            item.callspec.params["newer_build"].compile()
