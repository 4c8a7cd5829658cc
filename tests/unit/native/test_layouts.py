# SPDX-License-Identifier: BSD-2-Clause
"""Checks the structs that are shared with C against bytes that the test packs itself."""

from __future__ import annotations

import struct
from typing import Any, Final

import pytest

from pyxdp_gossip import _native
from pyxdp_gossip._native import (
    ConfigStruct,
    EventStruct,
    PeerStruct,
    QueueStruct,
    SenderStruct,
    ServiceStruct,
    StampStruct,
    TemplateStruct,
)
from pyxdp_gossip._native.structs import C_STRUCTS, codec_of, offset_of, size_of

ADDRESS, GROUP = bytes(range(16)), bytes(range(16, 32))
COOKIES: Final = [bytes([number]) * 8 for number in range(1, 6)]
COUNTERS: Final = 88  # XG_QUEUE_COUNTERS

PEER = PeerStruct(
    host=5,
    unicast_cookie=(COOKIES[0], COOKIES[1]),
    flood_cookie=(COOKIES[2], COOKIES[3]),
    reply_cookie=COOKIES[4],
)
PEER_BYTES = struct.pack("<H6x", 5) + b"".join(COOKIES)

CASES: Final[dict[str, tuple[Any, bytes]]] = {
    "event": (
        EventStruct(
            kind=1, family=4, slot=7, client_port=0x102, host=9, seq=10, ack=11,
            address=ADDRESS, at=12,
        ),
        struct.pack("<BBH2sHII16sQ", 1, 4, 7, b"\x01\x02", 9, 10, 11, ADDRESS, 12),
    ),
    "service": (
        ServiceStruct(vip_be=ADDRESS, port_be=b"\x01\xbb", protocol=6, slot=3, flags=1, used=1),
        struct.pack("<16s2sBBHH", ADDRESS, b"\x01\xbb", 6, 1, 3, 1),
    ),
    "template": (
        TemplateStruct(
            header=b"h" * 60, l2_len=14, mtu=1500, encapsulation=1, flags=3, sum=77, generation=5,
            udp4_sum=88,
        ),
        struct.pack("<108sIHHHBBII", b"h" * 60, 88, 60, 14, 1500, 1, 3, 77, 5),
    ),
    "peer": (PEER, PEER_BYTES),
    "sender": (SenderStruct(key=ADDRESS, peer=PEER), ADDRESS + PEER_BYTES),
    "stamp": (
        StampStruct(layout=1, buckets4=3, buckets6=4, host=5),
        b"STAMPSTX" + struct.pack("<Q8xIIH6x", 1, 3, 4, 5),
    ),
    "config": (
        ConfigStruct(
            netns_cookie=7, rate_interval_ns=(1, 2, 3, 4), rate_burst_ns=50,
            address_be=ADDRESS, flood_group_be=GROUP, tunnel_port_be=b"\x17\xc0", host=3,
            flood_template=9, mac=b"mac-me", encapsulation=2, flood_copies=5, has_loops=True,
            relays=(1, 2, 3), mss4=1400, mss6=1380, silence_s=3, is_prompt=1,
            is_untracked=1,
        ),
        struct.pack(
            "<7Q16s16s2sHH6sHHHH511HHHHHH4x", 0, 7, 1, 2, 3, 4, 50, ADDRESS, GROUP, b"\x17\xc0", 3,
            9, b"mac-me", 2, 5, 1, 3, 1, 2, 3, *[0xFFFF] * 508, 1400, 1380, 3, 1, 1,
        ),
    ),
    "queue": (
        QueueStruct(redirected=7, credit=100, consumed=4, counters=tuple(range(COUNTERS))),
        struct.pack("<8QQQ6Q88Q", 7, *[0] * 7, 100, 4, *[0] * 6, *range(COUNTERS)),
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_struct_matches_the_c_layout_and_round_trips(name: str) -> None:
    made, expected = CASES[name]
    kind = type(made)
    assert made.pack() == expected
    assert (kind.size, kind.unpack(expected)) == (len(expected), made)
    assert kind.unpack(expected + b"more") == made
    assert list(kind.iter_unpack(expected * 3)) == [made] * 3
    with pytest.raises(ValueError, match="expected"):
        kind.unpack(expected[:-1])
    with pytest.raises(ValueError, match="multiple"):
        kind.iter_unpack(expected[:-1])


@pytest.mark.parametrize(
    ("name", "change", "error"),
    [
        ("event", {"client_port": 1 << 16}, OverflowError),
        ("event", {"slot": 1 << 16}, OverflowError),
        ("service", {"vip_be": bytes(4)}, ValueError),
        ("template", {"header": bytes(113)}, ValueError),
        ("peer", {"unicast_cookie": (bytes(8),)}, ValueError),
        ("stamp", {"host": -1}, OverflowError),
        ("config", {"relays": (1,) * 512}, ValueError),
        ("config", {"rate_interval_ns": (1,)}, ValueError),
        ("queue", {"counters": (1,)}, ValueError),
    ],
)
def test_value_too_large_for_its_field_is_refused(
    name: str, change: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        CASES[name][0]._replace(**change).pack()


# Pinned maps and shared programs outlive a version, so these layouts must never change.
@pytest.mark.parametrize(
    ("name", "released"),
    [
        ("xg_client_key", "=16s2s2s4s"),
        ("xg_udp_service", "=BBBBII"),
        ("xg_frame_filter", "=I8192s8192s8192sI"),
        ("xg_frame_filter_key", "=IBBH16s"),
        ("xg_udp_filter", "=IH6s"),
        ("xg_udp_filter_key", "=IHHI16s"),
    ],
)
def test_codec_of_all_fields_reads_the_released_layout(name: str, released: str) -> None:
    codec = codec_of(name, *C_STRUCTS[name][1])
    data = bytes(number % 251 for number in range(struct.calcsize(released)))
    assert codec.unpack(data) == struct.unpack(released, data)
    assert codec.pack(*codec.unpack(data)) == data


def test_codec_skips_the_fields_that_it_does_not_name() -> None:
    codec = codec_of("xg_service", "port_be", "slot")
    assert codec.unpack(CASES["service"][1]) == (b"\x01\xbb", 3)
    assert codec.pack(b"\x01\xbb", 3) == struct.pack("<16x2s2xH2x", b"\x01\xbb", 3)
    assert (size_of("xg_service"), size_of("xg_service", "vip_be")) == (24, 16)
    assert offset_of("xg_service", "slot") == 20


def test_codec_refuses_an_unknown_field_or_a_wrong_order() -> None:
    with pytest.raises(KeyError, match="port"):
        codec_of("xg_service", "port")
    with pytest.raises(ValueError, match="port_be is out of order"):
        codec_of("xg_service", "slot", "port_be")


def test_publishing_the_configuration_keeps_the_heartbeat() -> None:
    wanted, expected = CASES["config"]
    live = bytearray(4096)
    _native.set_heartbeat(live, 99)
    _native.publish_config(live, wanted)
    assert live == struct.pack("<Q", 99) + expected[8:] + bytes(4096 - len(expected))
    with pytest.raises(ValueError, match="expected"):
        _native.set_heartbeat(bytearray(8), 1)
