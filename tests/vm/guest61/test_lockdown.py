# SPDX-License-Identifier: BSD-2-Clause
"""Tests the data path on a kernel with lockdown=confidentiality, as Talos Linux boots it.

This file must run last in its folder, because a kernel cannot leave lockdown.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kernel.dataplane_fixture import host_under_test
from tests.vm.guest.host_link import Ends
from tests.vm.guest61.golden_verdicts import check
from tests.vm.rows import golden_rows

LOCKDOWN = Path("/sys/kernel/security/lockdown")


@pytest.fixture(scope="module", autouse=True)
def _locked_down() -> None:
    LOCKDOWN.write_text("confidentiality")


@pytest.mark.core
def test_golden_packets_get_their_verdicts_under_lockdown(host_link: Ends) -> None:
    inside, _ = host_link
    with host_under_test(inside) as host:
        host.set_flood()
        check(host, [row for row in golden_rows() if row.agent_alive])
        inside.run(host.plane.attachments.attach_sessions)
        assert "lockdown=confidentiality forbids" in host.plane.attachments.uncounted_resets
