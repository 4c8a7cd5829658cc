# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden packets for each tunnel format, over an IPv4 and an IPv6 underlay.

The POP is the same as in packets.py. Scapy writes the headers, using its own Geneve and VXLAN
layers and its own checksums. Scapy has no GUE layer, so the GUE header is packed by hand.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final

from scapy.contrib.geneve import GENEVE, GeneveOptions
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6, IPv6ExtHdrDestOpt, IPv6ExtHdrFragment
from scapy.layers.l2 import Dot1AD, Dot1Q, Ether
from scapy.layers.vxlan import VXLAN
from scapy.packet import Raw

from tests.golden.formats_world import flavoured_route, flavoured_world, in_family
from tests.golden.packets import Golden, colons, ethernet, ip, signed, tcp, udp
from tests.golden.too_big import df, too_big_error
from tests.golden.world import (
    CLIENTS,
    FLOOD,
    MTU,
    OWN_MAC,
    PEER,
    PEERS,
    ROUTES,
    TUNNEL_PORT,
    VIPS,
    VLAN_PEER,
    State,
    mac,
    underlay,
)
from tests.model.data_path import Route, entropy_port, flow_hash
from tests.model.formats import CONTROL, FLAVOURS, PROBE, Flavour, has_checksum
from tests.model.parser import Packet, parse, parse_ipv4, parse_ipv6

Address = IPv4Address | IPv6Address

UNKNOWN_SENDER: Final[dict[int, Address]] = {
    4: IPv4Address("10.8.0.99"),
    6: IPv6Address("fd00:8::99"),
}
FLOOD_MARK, HOP_MARK, RELAY_MARK = 0x80, 0x01, 0x02
COOKIES = PEERS[underlay(PEER)]
NONCE = b"the-nonc"


# ---- building frames with scapy ----


def _shim(flavour: Flavour, inner: Any, ends: tuple[Address, Address], mark: int, cookie: bytes,
          **change: Any) -> Any:  # fmt: skip
    """Returns the format's headers followed by `inner`, which is an IP packet as layers or bytes.

    `change` overrides fields of the format's header.
    """
    packet = bytes(inner)
    is_ipv4 = packet[:1] and packet[0] >> 4 == 4
    source, destination = (b"\x02\x00" + end.packed[-4:] for end in ends)
    frame = Ether(src=colons(source), dst=colons(destination), type=0x0800 if is_ipv4 else 0x86DD)
    frame = frame / Raw(packet)
    if flavour.name == "gue":
        fields = {"first": 3, "proto": 4 if is_ipv4 else 41, "flags": 0, "version": 1} | change
        return Raw(struct.pack("!BBHBBH", *fields.values(), mark, 0) + cookie + packet)
    if flavour.name == "geneve":
        option = GeneveOptions(
            classid=0xFF58, type=1, length=3, data=struct.pack("!BBH", 1, mark, 0) + cookie
        )
        fields = {"proto": 0x6558, "vni": flavour.vni, "options": [option]} | change
        return GENEVE(**fields) / frame
    if flavour.name == "vxlan":
        return VXLAN(**({"flags": 0x08, "vni": flavour.vni} | change)) / frame
    return Raw(packet)


def outer(flavour: Flavour, payload: Any, ends: tuple[Address, Address], *, tos: int = 0,
          flow: int = 0, port: int = 51515, inner_family: int = 4,
          with_udp: bool = False, is_summed: bool | None = None) -> Any:  # fmt: skip
    """Returns the outer IP header, and a UDP header if needed, followed by `payload`.

    The UDP checksum is 0 unless `is_summed` is true, which by default is `flavour.checksum`.
    """
    source, destination = map(str, ends)
    has_udp = with_udp or flavour.name != "ipip"
    protocol = 17 if has_udp else (4 if inner_family == 4 else 41)
    if flavour.version == 4:
        layers = IP(src=source, dst=destination, id=0, flags="DF", ttl=64, tos=tos, proto=protocol)
    else:
        layers = IPv6(src=source, dst=destination, tc=tos, fl=flow, hlim=64, nh=protocol)
    if has_udp:
        check = {} if (flavour.checksum if is_summed is None else is_summed) else {"chksum": 0}
        layers = layers / UDP(sport=port, dport=TUNNEL_PORT, **check)
    # The payload is added as raw bytes, because scapy binds UDP ports to its own layers.
    return layers / Raw(bytes(payload))


def tunnelled(flavour: Flavour, inner: Any, *, tags: tuple[Any, ...] = (), mark: int = 0,
              cookie: bytes = COOKIES.unicast[0], source: Address | None = None,
              to_group: bool = False, tos: int = 0, **change: Any) -> bytes:  # fmt: skip
    """Returns the frame in which host 4 sends `inner` to this host."""
    world = flavoured_world(flavour)
    ends = (
        source or in_family(underlay(PEER), flavour.version),
        world.flood_group if to_group else world.address,
    )
    family = 4 if bytes(inner)[:1] and bytes(inner)[0] >> 4 == 4 else 6
    layers = Ether(dst=colons(OWN_MAC), src=colons(mac(PEER)))
    for tag in tags:
        layers = layers / tag
    shim = _shim(flavour, inner, ends, mark, cookie, **change)
    layers = layers / outer(flavour, shim, ends, tos=tos, inner_family=family)
    return bytes(layers)


def encapsulated(flavour: Flavour, frame: bytes, route: Route, mark: int = 0) -> bytes:
    """Returns the frame that this host should send. Scapy writes the headers and checksums."""
    packet = parse(frame)
    return _encapsulated(flavour, frame, packet, flavoured_route(route, flavour), mark)


def _encapsulated(flavour: Flavour, frame: bytes, packet: Packet, route: Route, mark: int) -> bytes:
    world = flavoured_world(flavour)
    inner = frame[packet.l3 : packet.l3 + packet.length]
    ends = (world.address, route.destination)
    layers = Ether(dst=colons(route.destination_mac), src=colons(OWN_MAC))
    if route.vlan is not None:
        layers = layers / Dot1Q(vlan=route.vlan)
    shim = _shim(flavour, inner, ends, route.mark | mark, route.cookie)
    layers = layers / outer(
        flavour, shim, ends, tos=packet.tos, flow=flow_hash(packet) & 0xFFFFF,
        port=entropy_port(packet), inner_family=packet.family,
        is_summed=flavour.is_summed and has_checksum(inner, packet),
    )  # fmt: skip
    return bytes(layers) + frame[packet.l3 + packet.length :]


# ---- rows ----


def row(description: str, frame: bytes, verdict: str, output: bytes | None = None) -> Golden:
    """Returns a row. Without `output`, the frame is expected to remain unchanged."""
    return Golden(description, frame, verdict, frame if output is None else output)


def _shapes(state: State) -> Iterator[tuple[str, Any]]:
    """Yields a description and a frame. Some have no checksum that covers all of the packet."""
    payload = Raw(b"an odd number of bytes.")
    for family in (4, 6):
        name = f"IPv{family}"
        yield f"{name}, TCP", ethernet() / ip(family) / tcp(state) / payload
        yield f"{name}, UDP", ethernet() / ip(family) / udp(state) / payload
        yield f"{name}, UDP without payload", ethernet() / ip(family) / udp(state)
        for tos in (0x02, 0xB9, 0xFF):
            frame = ethernet() / ip(family, tos=tos) / tcp(state) / payload
            yield f"{name}, TOS {tos:#x}", frame
        tagged = ethernet(Dot1AD(vlan=5), Dot1Q(vlan=6)) / ip(family) / tcp(state) / payload
        yield f"{name}, two tags", tagged
        frame = ethernet() / ip(family) / udp(state, chksum=0) / payload
        yield f"{name}, UDP with no checksum", frame
        longer = ethernet() / ip(family) / udp(state, len=12) / payload
        yield f"{name}, UDP shorter than its packet", longer
    options = ethernet() / ip(4, options=b"\x94\x04\x00\x00") / tcp(state) / payload
    yield "IPv4 options", options
    yield "first fragment", ethernet() / ip(4, flags="MF", id=77) / tcp(state) / payload
    yield "extension", ethernet() / ip(6) / IPv6ExtHdrDestOpt() / tcp(state) / payload
    first = ethernet() / ip(6) / IPv6ExtHdrFragment(m=1, id=7) / tcp(state) / payload
    yield "first IPv6 fragment", first


def sent_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields packets that this host sends to an owner, to an owner on a VLAN, or to the group."""
    for state, route, verdict in (
        (State.OTHER, ROUTES[PEER], "stray_forwarded"),
        (State.OTHER_VLAN, ROUTES[VLAN_PEER], "stray_forwarded"),
        (State.ABSENT, FLOOD, "miss_flooded"),
    ):
        for name, layers in _shapes(state):
            frame = bytes(layers)
            if verdict == "miss_flooded" and parse(frame).protocol == 17:
                # A UDP packet that is not in the table opens a session, and is not flooded.
                continue
            description = f"{name}, {state.name}"
            yield row(description, frame, verdict, encapsulated(flavour, frame, route))
    for family, header in ((4, 20), (6, 40)):
        payload_max = MTU - flavour.overhead - header - 20
        frame = bytes(ethernet() / ip(family) / tcp(State.OTHER) / Raw(bytes(payload_max)))
        yield row(f"IPv{family}, just fits", frame, "stray_forwarded",
                  encapsulated(flavour, frame, ROUTES[PEER]))  # fmt: skip
        frame = bytes(ethernet() / df(family) / signed(State.OTHER) / Raw(bytes(payload_max - 19)))
        icmp_error = too_big_error(family, frame, MTU - flavour.overhead)
        yield row(f"IPv{family}, a byte too big", frame, "too_big_answered", icmp_error)


def _decapsulated(inner: Any, tags: tuple[Any, ...] = ()) -> bytes:
    layers = Ether(dst=colons(OWN_MAC), src=colons(mac(PEER)))
    for tag in tags:
        layers = layers / tag
    return bytes(layers / inner)


def _reflooded(flavour: Flavour, inner: Any) -> bytes:
    data = bytes(inner)
    packet = (parse_ipv4 if data[0] >> 4 == 4 else parse_ipv6)(data, 0)
    route = flavoured_route(FLOOD, flavour)
    return _encapsulated(flavour, data, packet, route, HOP_MARK)


def received_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields packets from another host, which are delivered or belong to no local session."""
    is_marked = flavour.name in ("gue", "geneve")
    for family in (4, 6):
        name = f"inner IPv{family}"
        syn = ip(family) / tcp(State.ABSENT, "S") / Raw(b"data")
        datagram = ip(family) / udp(State.ABSENT)
        ack = ip(family) / tcp(State.OWN) / Raw(b"data")
        for tags in ((), (Dot1Q(vlan=5),), (Dot1AD(vlan=5), Dot1Q(vlan=6))):
            yield row(f"{name}, SYN, {len(tags)} tags", tunnelled(flavour, syn, tags=tags),
                      "delivered_syn", _decapsulated(syn, tags))  # fmt: skip
            yield row(f"{name}, UDP, {len(tags)} tags", tunnelled(flavour, datagram, tags=tags),
                      "delivered_udp", _decapsulated(datagram, tags))  # fmt: skip
        for outer_tos, inner_tos, tos in ((0x03, 0x02, 0x03), (0x01, 0x02, 0x01), (0xB8, 0x00, 0)):
            sent = ip(family, tos=inner_tos) / tcp(State.ABSENT, "S")
            got = ip(family, tos=tos) / tcp(State.ABSENT, "S")
            yield row(f"{name}, ECN {inner_tos} in {outer_tos}",
                      tunnelled(flavour, sent, tos=outer_tos), "delivered_syn",
                      _decapsulated(got))  # fmt: skip
        yield row(f"{name}, congestion outside, no ECN inside",
                  tunnelled(flavour, syn, tos=3), "tunnel_ecn_dropped")  # fmt: skip
        yield row(f"{name}, misdirected", tunnelled(flavour, ack), "misdirected_flooded",
                  _reflooded(flavour, ack))  # fmt: skip
        flooded = tunnelled(flavour, ack, cookie=COOKIES.flood[0], mark=FLOOD_MARK, to_group=True)
        yield row(f"{name}, flooded", flooded, "flood_unknown")
        flooded = tunnelled(flavour, syn, cookie=COOKIES.flood[1], to_group=True)
        yield row(f"{name}, a flooded SYN", flooded, "flood_syn")
        if is_marked:
            twice = tunnelled(flavour, ack, mark=HOP_MARK)
            yield row(f"{name}, misdirected twice", twice, "misdirected_dropped")
            copy = tunnelled(flavour, ack, mark=FLOOD_MARK)
            yield row(f"{name}, a unicast copy of a flood", copy, "flood_unknown")
            yield row(f"{name}, relayed", tunnelled(flavour, ack, mark=RELAY_MARK),
                      "misdirected_flooded", _reflooded(flavour, ack))  # fmt: skip


WRONG: Final[dict[str, tuple[tuple[str, dict[str, Any]], ...]]] = {
    "gue": (
        ("a flag bit", {"flags": 0x8000}),
        ("another format of ours", {"version": 2}),
        ("a longer header", {"first": 4}),
        ("another payload", {"proto": 6}),
    ),
    "geneve": (
        ("version 1", {"version": 1}),
        ("an OAM packet", {"oam": 1}),
        ("critical options", {"critical": 1}),
        ("another payload", {"proto": 0x0800}),
        ("no options", {"options": []}),
        ("another class", {"options": [GeneveOptions(classid=0x0101, type=1, length=3,
                                                     data=b"\1\0\0\0" + bytes(8))]}),
        ("another type", {"options": [GeneveOptions(classid=0xFF58, type=2, length=3,
                                                    data=b"\1\0\0\0" + COOKIES.unicast[0])]}),
        ("another format of ours", {"options": [
            GeneveOptions(classid=0xFF58, type=1, length=3,
                          data=b"\2\0\0\0" + COOKIES.unicast[0])]}),
    ),
    "vxlan": (("no VNI flag", {"flags": 0}), ("another flag", {"flags": 0x09})),
    "ipip": (),
}  # fmt: skip
# The cases of WRONG whose verdict is "tunnel_bad_cookie" instead of "tunnel_malformed", because
# their headers have other bytes at the offset of the cookie.
WRONG_COOKIE = ("no options", "another class")


def refused_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields tunnel packets from unknown senders, with wrong cookies or headers, or truncated."""
    syn = ip(4) / tcp(State.ABSENT, "S") / Raw(bytes(40))
    stranger = tunnelled(flavour, syn, source=UNKNOWN_SENDER[flavour.version])
    yield row("from a stranger", stranger, "tunnel_bad_source")
    if flavour.name in ("gue", "geneve"):
        for name, cookie in (("wrong", b"wrong..."), ("the group's", COOKIES.flood[0])):
            frame = tunnelled(flavour, syn, cookie=cookie)
            yield row(f"cookie: {name}", frame, "tunnel_bad_cookie")
    for name, change in WRONG[flavour.name]:
        verdict = "tunnel_bad_cookie" if name in WRONG_COOKIE else "tunnel_malformed"
        yield row(name, tunnelled(flavour, syn, **change), verdict)
    other = IP(src=str(CLIENTS[4]), dst="198.51.100.2") / TCP(flags="S", dport=443)
    yield row("no service inside", tunnelled(flavour, other), "tunnel_no_service")
    later = IP(src="10.244.0.1", dst="10.244.0.2", frag=185, proto=17) / Raw(bytes(40))
    yield row("a later fragment of an overlay", tunnelled(flavour, later), "tunnel_no_service")
    yield from _truncated_rows(flavour)


def _truncated_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields complete outer headers around a payload that is truncated to each length from 0."""
    world = flavoured_world(flavour)
    ends = (in_family(underlay(PEER), flavour.version), world.address)
    for family in (4, 6):
        inner = bytes(ip(family) / tcp(State.ABSENT, "S"))
        shim = bytes(_shim(flavour, inner, ends, 0, COOKIES.unicast[0]))
        for length in range(len(shim)):
            frame = bytes(
                Ether(dst=colons(OWN_MAC), src=colons(mac(PEER)))
                / outer(flavour, shim[:length], ends, inner_family=family)
            )
            yield row(f"inner IPv{family}, {length} of {len(shim)}", frame, "tunnel_malformed")


def probe_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields probes, which look the same in every tunnel format. Replies have a valid checksum."""
    world = flavoured_world(flavour)
    ends = (in_family(underlay(PEER), flavour.version), world.address)

    def message(kind: int, cookie: bytes) -> bytes:
        return struct.pack("!BBHBBH", CONTROL, kind, 0, 1, 0, 0) + cookie + NONCE

    for checksum in {False, flavour.version == 6}:
        variant = replace(flavour, checksum=checksum)
        probe = outer(variant, message(PROBE, COOKIES.unicast[0]), ends, with_udp=True)
        frame = bytes(Ether(dst=colons(OWN_MAC), src=colons(mac(PEER))) / probe)
        # An IPv6 socket would drop a reply without a checksum.
        variant = replace(flavour, checksum=flavour.version == 6)
        reply_layers = outer(variant, message(PROBE + 1, COOKIES.reply), ends[::-1], with_udp=True)
        reply_layers[UDP].sport, reply_layers[UDP].dport = TUNNEL_PORT, 51515
        reply = bytes(Ether(dst=colons(mac(PEER)), src=colons(OWN_MAC)) / reply_layers)
        yield row(f"a probe, checksum {checksum}", frame, "probe_answered", reply)
    wrong = outer(flavour, message(PROBE, COOKIES.reply), ends, with_udp=True)
    frame = bytes(Ether(dst=colons(OWN_MAC), src=colons(mac(PEER))) / wrong)
    yield row("a probe with a wrong cookie", frame, "tunnel_bad_cookie")


def not_tunnel_rows(flavour: Flavour) -> Iterator[Golden]:
    """Yields a tunnel packet that is addressed to a VIP, and is passed like an ordinary packet."""
    syn = ip(4) / tcp(State.ABSENT, "S")
    ends = (CLIENTS[flavour.version], VIPS[flavour.version])
    shim = _shim(flavour, syn, ends, 0, bytes(8))
    frame = bytes(ethernet() / outer(flavour, shim, ends))
    is_udp = flavour.name != "ipip"
    yield row("to a VIP", frame, "passed_no_service" if is_udp else "passed_unparsed")


@cache
def format_rows(flavour: Flavour) -> tuple[Golden, ...]:
    """Returns all rows for one flavour."""
    return (
        *sent_rows(flavour),
        *received_rows(flavour),
        *refused_rows(flavour),
        *probe_rows(flavour),
        *not_tunnel_rows(flavour),
    )


__all__ = ["FLAVOURS", "Flavour", "encapsulated", "flavoured_world", "format_rows"]
