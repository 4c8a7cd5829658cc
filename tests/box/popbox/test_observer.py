# SPDX-License-Identifier: BSD-2-Clause
"""Tests which packets of a reused client port the router's observer counts as misdelivered."""

from __future__ import annotations

import socket

from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.kept import MakeBox
from tests.box.traffic import hide_raw_ports, new_port
from tests.waiting import wait_for


def test_time_wait_ack_counts_only_while_the_newer_connection_is_open(make_box: MakeBox) -> None:
    box, port = make_box(hosts=3, proxy="none"), new_port()
    hide_raw_ports(box)

    def misdelivered_after(host: int, *segments: str) -> int:
        lower = Ether(src=names.host_address(host).mac, dst=names.ROUTER_MAC)
        lower /= IP(src=names.VIP4, dst=names.client_address(1).ipv4)
        before = box.observed()
        with (
            inside(box.host_namespace(host)),
            socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw,
        ):
            raw.bind(("eth0", 0))
            for flags in segments:
                tcp = TCP(sport=names.VIP_PORT, dport=port, flags=flags, seq=host, ack=1)
                raw.send(bytes(lower / tcp))
        wait_for(lambda: (box.observed() - before).packets == len(segments), "the segments")
        return (box.observed() - before).misdelivered

    assert misdelivered_after(3, "SA", "PA", "FA") == 0
    assert misdelivered_after(2, "SA", "PA") == 0
    assert misdelivered_after(3, "A") == 1
    assert misdelivered_after(2, "FA") == 0
    assert misdelivered_after(3, "A") == 0
    assert misdelivered_after(3, "PA") == 1
    assert misdelivered_after(1, "A") == 1, "this host has no socket in TIME_WAIT"
