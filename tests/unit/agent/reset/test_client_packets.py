# SPDX-License-Identifier: BSD-2-Clause
"""Uses scapy to check the segment that the agent replays into the local stack."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6

from pyxdp_gossip._native import URGENT_OF_AGENT
from pyxdp_gossip.agent.reset.packets import injected_segment
from pyxdp_gossip.session import Service

VIPS = {4: ip_address("198.51.100.1"), 6: ip_address("2001:db8::1")}
CLIENTS = {4: ip_address("203.0.113.9"), 6: ip_address("2001:db8:9::9")}


@pytest.mark.parametrize("family", [4, 6])
def test_injected_segment_has_the_clients_numbers_and_no_data(family: int) -> None:
    service = Service(VIPS[family], 443, "tcp")
    layer = IP if family == 4 else IPv6
    found = layer(injected_segment(service, CLIENTS[family], 0xC000, 17, 0xFEDCBA98))
    assert (found.src, found.dst) == (str(CLIENTS[family]), str(VIPS[family]))
    tcp = found[TCP]
    assert (tcp.sport, tcp.dport, tcp.seq, tcp.ack) == (0xC000, 443, 17, 0xFEDCBA98)
    assert (tcp.flags, tcp.urgptr) == ("A", URGENT_OF_AGENT)
    sent = tcp.chksum
    del found[TCP].chksum
    assert layer(bytes(found))[TCP].chksum == sent
