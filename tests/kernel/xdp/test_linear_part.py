# SPDX-License-Identifier: BSD-2-Clause
"""Tests frames whose headers are not in the first buffer, as mlx5 delivers them at a large MTU."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux.bpf.kfuncs import can_pull_data
from tests.golden.packets import Golden, plain_rows
from tests.golden.tunnel import tunnel_rows
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.earlier_connections import sockets_for
from tests.kernel.xdp.odd_buffers import run_with_layout
from tools.needs import require_linux

# The lengths of the first buffer. It is empty, or it ends after the Ethernet header, inside the IP
# or TCP header, or after these headers.
LINEAR = (0, 14, 40, 54)
WANTED = ("stray_forwarded", "passed_syn", "miss_flooded", "delivered_syn", "flood_unknown")


def samples() -> list[Golden]:
    """Returns up to four golden rows for each verdict in WANTED."""
    rows = [row for row in (*plain_rows(), *tunnel_rows()) if row.flood and row.agent_alive]
    return [row for name in WANTED for row in [row for row in rows if row.ending == name][:4]]


@pytest.mark.parametrize("linear", LINEAR)
def test_headers_are_parsed_in_any_buffer(host: HostUnderTest, linear: int) -> None:
    has_kfunc = "bpf_xdp_pull_data" in Path("/proc/kallsyms").read_text()
    assert can_pull_data() == has_kfunc
    require_linux("6.18")
    program = host.plane.maps.program_fd("xg_redirect")
    ifindex = host.plane.uplinks[0].link.index
    for row in samples():
        before = host.plane.reports.statistics()
        host.forget_segments()
        with sockets_for(host.namespace, row.ending):
            action, frame = host.namespace.run(run_with_layout, program, row.frame, ifindex, linear)
        risen = host.plane.reports.statistics().since(before)
        assert [name for name in VERDICTS if risen[name]] == [row.ending], row.description
        assert action == VERDICTS[row.ending]
        assert frame == (row.output or row.frame), row.description
