# SPDX-License-Identifier: BSD-2-Clause
"""Tests `plane = "xdp"` with `members`, where the loops send only what the XDP program cannot."""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP
from scapy.packet import Raw

from pyxdp_gossip.linux.bpf.kernel_release import running_release
from tests.golden.fragmenting import fragmented_rows
from tests.golden.packets import ethernet, ip, udp
from tests.golden.world import State
from tests.kernel.dataplane_fixture import STANDING_BY
from tests.kernel.golden_link import HANDED_OVER, MTU, ROWS, Link, receive_later, send
from tests.kernel.wire import wired_host

INNER = 14 + 20 + 8 + 16  # The offset of the inner packet in an untagged tunnel frame.


@pytest.fixture(scope="module")
def link():
    with wired_host(mtu=MTU, **STANDING_BY) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        host.set_flood()
        host.set_agent(True)
        if running_release() < (7, 3):
            pytest.skip("before Linux 7.3, the loops of a veth send all strays")
        assert (host.plane.forwarding, host.plane.xsk.mode) == ("xdp", "copy")
        yield Link(host, far)


def test_xdp_program_sends_every_golden_stray_itself(link):
    for row in (row for row in ROWS if row.ending in HANDED_OVER):
        assert not {"handed_over", "loop_behind"} & set(link.check(row)), row.description


def test_loop_fragments_what_the_tc_program_cannot(link):
    for row in fragmented_rows():
        assert send(link, row.frame)["handed_over"] == 1, row.description
        assert tuple(receive_later(link) for _ in row.outputs) == row.outputs, row.description


def test_small_datagrams_do_not_overtake_one_that_the_loop_fragments(link):
    sizes = [MTU - 28, 10, 10, MTU - 28, 10]
    burst = [
        bytes(ethernet() / ip(4, id=number) / udp(State.OTHER) / Raw(bytes(size)))
        for number, size in enumerate(sizes, 1)
    ]
    link.far.send(*burst)
    assert [IP(receive_later(link)[INNER:]).id for _ in range(7)] == [1, 1, 2, 3, 4, 4, 5]
