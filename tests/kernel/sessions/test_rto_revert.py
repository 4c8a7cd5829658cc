# SPDX-License-Identifier: BSD-2-Clause
"""Tests the packets that revert a client's RTO backoff, with the kernel's TCP as the client."""

from __future__ import annotations

import itertools
import re
import socket
from ipaddress import ip_address
from typing import Final

import pytest

from pyxdp_gossip.agent.reset.packets import BACKOFF_STEPS_BULK, ClientPackets, tcp_rows
from pyxdp_gossip.event_records import EventKind, EventRecord, session_key
from pyxdp_gossip.session import Service
from tests.golden.world import CLIENTS, PORT, VIPS
from tests.kernel.dataplane_fixture import DEVICE, Pair
from tests.kernel.live_connection import Connection, connected, numbers
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

MANY: Final = 2500
BACKOFF: Final = 4  # The offset of tcpi_backoff in struct tcp_info (include/uapi/linux/tcp.h).
_ports = itertools.count(48000)


def backoff(live: Connection) -> int:
    """Returns how often the client has doubled its retransmission timeout."""
    return live.client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)[BACKOFF]


@pytest.mark.slow
@pytest.mark.linux61
def test_client_retransmits_at_once_when_its_backoff_is_reverted(pair: Pair, family: int) -> None:
    inside = pair[0]
    with connected(pair, family, next(_ports)) as live, inside.run(ClientPackets) as packets:
        lost = numbers(live.server).rcv_nxt
        inside.exec("nft add table inet lost")
        inside.exec("nft add chain inet lost in { type filter hook input priority 0 ; }")
        inside.exec(f"nft add rule inet lost in tcp dport {PORT} drop")
        live.client.send(b"lost")
        wait_for(lambda: backoff(live) >= 4, "four repetitions")
        inside.exec("nft delete table inet lost")
        address = CLIENTS[family].packed.ljust(16, b"\0")
        record = EventRecord(
            EventKind.RETRANSMIT, family, 0, live.client_port, 0, lost, 0, address, 0
        )
        before = backoff(live)
        packets.revert_backoff(record.pack(), {0: Service(VIPS[family], PORT, "tcp")})
        assert live.server.recv(4) == b"lost"
        assert before >= 4
        assert backoff(live) == 0


def test_bulk_revert_reaches_thousands_of_clients_over_a_slow_link(pair: Pair, family: int) -> None:
    inside = pair[0]
    address = CLIENTS[family].packed.ljust(16, b"\0")
    records = b"".join(
        EventRecord(EventKind.MISS, family, 0, port, 0, 1, 0, address, 0).pack()
        for port in range(1, MANY + 1)
    )
    inside.exec(f"tc qdisc replace dev {DEVICE} root tbf rate 100mbit burst 32kb limit 8mb")
    try:
        with inside.run(ClientPackets) as packets:
            packets.revert_backoff_many(records, tcp_rows({0: Service(VIPS[family], PORT, "tcp")}))
        wait_for(lambda: packets_sent(inside) >= MANY * BACKOFF_STEPS_BULK, "all packets")
    finally:
        inside.exec(f"tc qdisc del dev {DEVICE} root")


def packets_sent(space: Namespace) -> int:
    """Returns the number of packets that the device's qdisc has sent."""
    found = re.search(r"(\d+) pkt", space.exec(f"tc -s qdisc show dev {DEVICE}"))
    return int(found[1]) if found else 0


@pytest.mark.parametrize("route", ["blackhole", "prohibit", "unreachable"])
def test_tickle_to_a_client_with_a_reject_route_does_not_raise(
    pair: Pair, family: int, route: str
) -> None:
    """Operators add such routes for the addresses of abusive clients."""
    inside = pair[0]
    client = ip_address("203.0.113.77" if family == 4 else "2001:db8:c::77")
    inside.ip(f"route add {route} {client}")
    service = Service(VIPS[family], PORT, "tcp")
    try:
        with inside.run(ClientPackets) as packets:
            key = session_key(family, 0, 0xC350, client.packed)
            inside.run(packets.tickle_all, family, key, tcp_rows({0: service}))
    finally:
        inside.ip(f"route del {route} {client}")
