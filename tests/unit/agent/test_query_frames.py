# SPDX-License-Identifier: BSD-2-Clause
"""Uses scapy to check the frames that are built for socket queries."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address

from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from pyxdp_gossip.agent.formats import query_frames
from pyxdp_gossip.event_records import EventKind, EventRecord
from pyxdp_gossip.session import Service
from tests.model.parser import parse

CLIENTS = {4: IPv4Address("203.0.113.9"), 6: IPv6Address("2001:db8:c::9")}
SERVICES = {
    0: Service(IPv4Address("198.51.100.1"), 443, "tcp"),
    7: Service(IPv6Address("2001:db8:100::1"), 8443, "tcp"),
    8: Service(IPv4Address("198.51.100.1"), 443, "udp"),
}
SLOTS = {4: 0, 6: 7}
LAYERS = {4: IP, 6: IPv6}
U16, U32 = st.integers(0, 2**16 - 1), st.integers(0, 2**32 - 1)


def query_record(family: int, slot: int, *, port: int = 51000, seq: int = 0, ack: int = 0,
             client: IPv4Address | IPv6Address | None = None) -> bytes:  # fmt: skip
    """Returns the record of a missed session, as the gossip core emits it."""
    address = (client or CLIENTS[family]).packed.ljust(16, b"\0")
    return EventRecord(EventKind.MISS, family, slot, port, 0, seq, ack, address, 0).pack()


@given(st.sampled_from([4, 6]), U16, U32, U32, st.integers(0, 2**128 - 1))
def test_query_frame_is_an_ack_of_its_session(
    family: int, port: int, seq: int, ack: int, number: int
) -> None:
    client = IPv4Address(number >> 96) if family == 4 else IPv6Address(number)
    service = SERVICES[SLOTS[family]]
    record = query_record(family, SLOTS[family], port=port, seq=seq, ack=ack, client=client)
    (frame,) = query_frames.frames(record, SERVICES)
    assert frame is not None
    layers = Ether(frame)
    sent, tcp = layers[LAYERS[family]], layers[TCP]
    assert (layers.dst, layers.src) == ("00:00:00:00:00:00", "00:00:00:00:00:00")
    assert (type(client)(sent.src), type(client)(sent.dst)) == (client, service.vip)
    assert (tcp.sport, tcp.dport, tcp.seq, tcp.ack) == (port, service.port, seq, ack)
    assert (tcp.flags, tcp.dataofs, bytes(tcp.payload)) == ("A", 5, b"")
    assert parse(frame).length == len(frame) - 14


def test_each_record_gives_its_frame_or_none_in_order() -> None:
    """The frame is None for an unknown service, a UDP service, or a wrong or invalid family."""
    records = [
        query_record(4, 0, port=1),
        query_record(4, 9),
        query_record(6, 7, port=2),
        query_record(6, 0),
        query_record(4, 0xFFFF),
        query_record(4, 7),
        query_record(4, 8),
        query_record(4, 0, port=3),
        *(query_record(wrong, 0, client=CLIENTS[4]) for wrong in (0, 5, 255)),
    ]
    found = list(query_frames.frames(b"".join(records), SERVICES))
    ports = [frame and parse(frame).source_port for frame in found]
    assert ports == [1, None, 2, None, None, None, None, 3, None, None, None]
