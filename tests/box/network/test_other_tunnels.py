# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host's other tunnels keep working while an agent runs.

For example, Katran sends GUE to the same port, and Calico uses IP-in-IP between the same hosts.
"""

from __future__ import annotations

import socket
from typing import Any, Final

import pytest
from scapy.layers.inet import IP, TCP, UDP

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.kept import SETTINGS, KeepPop
from tests.kernel.cases import full
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PORT: Final = 6080
INNER: Final = bytes(IP(src="10.244.2.5", dst="10.244.1.7") / TCP(dport=8080))


def send(space: str, source: str, transport: Any) -> None:
    """Sends an encapsulated packet to host 1, as a tunnel device would."""
    destination = names.host_address(1).ipv4
    with inside(space):
        sender = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    with sender:
        packet = bytes(IP(src=source, dst=destination) / transport)
        sender.sendto(packet, (destination, 0))


@pytest.mark.parametrize("encapsulation", ["gue", full("ipip")])
def test_packets_of_other_tunnels_reach_the_kernel(keep_pop: KeepPop, encapsulation: str) -> None:
    dataplane = {**SETTINGS["dataplane"], "encapsulation": encapsulation}
    box = keep_pop(settings={**SETTINGS, "dataplane": dataplane}).box
    with inside(box.host_namespace(1)):
        # The kernel's GUE receiver (`ip fou add port 6080 gue`) is also a UDP socket.
        if encapsulation == "gue":
            receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            receiver.bind(("0.0.0.0", PORT))
            transport = UDP(sport=PORT, dport=PORT) / INNER
        else:
            receiver = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IPIP)
            transport = IP(INNER)
    with receiver:
        receiver.settimeout(WAIT_TIMEOUT_S)
        load_balancer, host = names.ROUTER4, names.host_address(2).ipv4
        for source, space in (
            (load_balancer, box.router_namespace()),
            (host, box.host_namespace(2)),
        ):
            send(space, source, transport)
            data, (sender, _port) = receiver.recvfrom(2048)
            assert (data[-len(INNER) :], sender) == (INNER, source)
