# SPDX-License-Identifier: BSD-2-Clause
"""Implements a reference model of the data path, which maps a frame to a verdict and an output.

The model is an independent check on the C and BPF code. It is written from the documentation (the
decision table, RFC 791, RFC 8200, RFC 6040), and it prefers clarity to speed: the session table is
a dict, and every field is read by name. The callback `World.has_socket` replaces the kernel's
socket look-up. The frames are parsed in parser.py.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from tests.model import odd as model_odd
from tests.model.cutting import cut
from tests.model.formats import (
    GUE_IPV4,
    PATH,
    QUERY,
    Flavour,
    Shim,
    checksum_error,
    has_checksum,
    is_for_tunnel,
    outer_headers,
    read_shim,
    reply_to_probe,
    reply_to_query,
    with_checksum,
)
from tests.model.fragmenting import pieces
from tests.model.parser import (
    UDP,
    NoTransportError,
    NotReadableError,
    Packet,
    parse,
    parse_ipv4,
    parse_ipv6,
)
from tests.model.too_big import too_big_error

MARK_FLOOD, MARK_RELAY, MARK_HOP, MARK_NO_AGENT = 0x80, 0x02, 0x01, 0x08
# On a flooded UDP packet, this mark makes the owner send the packet back as proof of ownership.
MARK_CONFIRM = 0x04
MASK64 = (1 << 64) - 1
UNOWNED = 65535


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry of the session table."""

    owner: int
    lingering: bool = False


@dataclass(frozen=True, slots=True)
class Route:
    """The outer headers for one destination. `mtu` is the largest outer IP packet, in bytes."""

    destination: IPv4Address | IPv6Address
    destination_mac: bytes
    cookie: bytes
    mtu: int
    vlan: int | None = None
    mark: int = 0


@dataclass(frozen=True, slots=True)
class Peer:
    """A host that sends to this one, with its id and its valid cookies of 8 bytes each."""

    host: int
    unicast: tuple[bytes, bytes]
    flood: tuple[bytes, bytes]
    reply: bytes


def _no_socket(_: Packet) -> bool:
    return False


def _never(_slot: int, _datagram: bytes) -> bool:
    return False


def _no_quic_host(_slot: int, _frame: bytes, _packet: Packet, by_server: bool) -> int | None:
    return None


@dataclass(slots=True)
class World:
    """The state that the data path uses when a frame arrives.

    Attributes:
        relay: The route to a host that floods on behalf of this one. It is used if there is no
            flood group, in which case `flood_group` is 0.0.0.0 and `flood` is None.
        fragments: The decisions for recent first fragments, or None to record none.
        sent: Collects the pieces and fragments that an AF_XDP loop sends. It is None if there is
            neither a loop nor a tc program.
        observed: The slots of the services that only observe.
        has_earlier_connections: Whether a forwarded SYN finds its client's earlier connection.
            `replay` assumes that, and the XDP program looks up the socket.
    """

    host: int
    address: IPv4Address | IPv6Address
    mac: bytes
    flood_group: IPv4Address | IPv6Address
    tunnel_port: int
    services: Mapping[tuple[bytes, int, int], int]
    table: dict[tuple[bytes, int, int], Entry]
    active: frozenset[int]
    routes: Mapping[int, Route]
    flood: Route | None
    peers: Mapping[IPv4Address | IPv6Address, Peer]
    agent_alive: bool = True
    relay: Route | None = None
    flavour: Flavour = GUE_IPV4
    has_socket: Callable[[Packet], bool] = field(default=_no_socket)
    quic_host: Callable[[int, bytes, Packet, bool], int | None] = field(default=_no_quic_host)
    continues_connection: Callable[[int, bytes], bool] = field(default=_never)
    opens_connection: Callable[[int, bytes], bool] = field(default=_never)
    fragments: dict[model_odd.FragmentKey, model_odd.First] | None = None
    sent: list[bytes] | None = None
    observed: frozenset[int] = frozenset()
    has_earlier_connections: bool = True


# ---- encapsulation ----


def flow_hash(packet: Packet) -> int:
    """Returns a 32-bit hash of the packet's addresses and ports.

    The hash multiplies by odd constants of the splitmix64 family, and keeps the high half. It reads
    the addresses as little-endian words, as they lie in memory.
    """
    source = struct.unpack("<4I", packet.source)
    destination = struct.unpack("<4I", packet.destination)
    source_port, destination_port = struct.unpack(
        "<HH", struct.pack("!HH", packet.source_port, packet.destination_port)
    )
    mix = source[3] << 32 | destination[3]
    mix ^= (source[0] ^ source[2]) << 16
    mix ^= source[1]
    mix = mix + (source_port << 16 | destination_port) * 0x9E3779B97F4A7C15 & MASK64
    mix ^= mix >> 32
    mix = mix * 0xD6E8FEB86659FD93 & MASK64
    return int(mix) >> 32


def entropy_port(packet: Packet) -> int:
    """Returns the outer UDP source port, which is 14 bits of the flow hash in 49152..65535."""
    return 0xC000 | flow_hash(packet) & 0x3FFF


def encapsulate(
    world: World, route: Route, frame: bytes, packet: Packet, mark: int, error: int | None = None
) -> bytes:
    """Returns the frame with its Ethernet header replaced by the outer headers of `route`.

    Any Ethernet padding after the IP packet is kept. `error` is given for a fragment that the loop
    has made, and is the amount by which its outer checksum is wrong.
    """
    ethernet = route.destination_mac + world.mac
    if route.vlan is not None:
        ethernet += struct.pack("!HH", 0x8100, route.vlan)
    ethernet += b"\x08\x00" if world.flavour.version == 4 else b"\x86\xdd"
    headers = outer_headers(world, route, packet, mark, entropy_port(packet), flow_hash(packet))
    inner = frame[packet.l3 : packet.l3 + packet.length]
    if error is None and has_checksum(inner, packet):
        error = checksum_error(inner, packet)
    if world.flavour.is_summed and error is not None:
        headers = with_checksum(headers, inner, error)
    return ethernet + headers + frame[packet.l3 :]


def wrap(
    world: World, route: Route, frame: bytes, packet: Packet, mark: int, verdict: str
) -> tuple[str, bytes]:
    """Encapsulates a packet, and returns the verdict and the output frame.

    A packet that exceeds the path MTU is cut or fragmented if there is a loop and that is allowed.
    Otherwise it is turned into an ICMP error or, if that is not allowed either, dropped.
    """
    fits = route.mtu - world.flavour.overhead
    inner = frame[packet.l3 : packet.l3 + packet.length]
    if packet.length > fits and world.sent is not None:
        if parts := cut(packet, frame, fits):
            world.sent += [encapsulate(world, route, part, piece, mark) for piece, part in parts]
            return "fragmented", frame
        parts = pieces(packet, frame, fits)
        model_odd.remember(world, frame, packet, route, mark)
        for number, (piece, part) in enumerate(parts):
            error = 0 if number else checksum_error(inner, packet)
            world.sent.append(encapsulate(world, route, part, piece, mark, error))
        if parts:
            return "fragmented", frame
    if packet.length > fits:
        icmp_error = too_big_error(frame, packet, fits)
        return ("too_big", frame) if icmp_error is None else ("too_big_answered", icmp_error)
    model_odd.remember(world, frame, packet, route, mark)
    return verdict, encapsulate(world, route, frame, packet, mark)


# ---- decisions ----


def run(world: World, frame: bytes) -> tuple[str, bytes]:
    """Returns a frame's verdict, as named in csrc/packet/stats.h, and the output frame."""
    try:
        packet = parse(frame)
    except NoTransportError as error:
        if _is_tunnel(world, error.packet):
            return run_tunnel(world, frame, error.packet)
        return model_odd.run_unparsed(world, frame, str(error))
    except NotReadableError as error:
        return model_odd.run_unparsed(world, frame, str(error))
    if _is_tunnel(world, packet):
        return run_tunnel(world, frame, packet)
    verdict, output = run_plain(world, frame, packet)
    if verdict.startswith(("passed_", "observed_")):
        model_odd.remember(world, frame, packet, None, 0)
    return verdict, output


def mapped(address: IPv4Address | IPv6Address) -> bytes:
    """Returns an address as 16 bytes. An IPv4 address is v4-mapped."""
    return address.packed if address.version == 6 else bytes(10) + b"\xff\xff" + address.packed


def _is_tunnel(world: World, packet: Packet) -> bool:
    to_us = (mapped(world.address), mapped(world.flood_group))
    return packet.destination in to_us and is_for_tunnel(world, packet)


def run_untunnelled(world: World, frame: bytes) -> tuple[str, bytes]:
    """Like `run`, but ignores the tunnel. It models the C forwarder, which receives only strays."""
    try:
        return run_plain(world, frame, parse(frame))
    except NotReadableError as error:
        return model_odd.run_unparsed(world, frame, str(error))


def run_plain(world: World, frame: bytes, packet: Packet) -> tuple[str, bytes]:
    """Handles a packet that came directly from the router."""
    service = world.services.get((packet.destination, packet.destination_port, packet.protocol))
    if service is None:
        return "passed_no_service", frame
    if service in world.observed:
        return _observe(world, frame, packet), frame
    if packet.has_no_flags:
        return "dropped_no_flags", frame
    entry = world.table.get((packet.source, packet.source_port, service))
    if entry is not None and entry.owner == UNOWNED:
        return "passed_unowned", frame
    if entry is not None and entry.owner not in world.active:
        entry = None
    if packet.protocol == UDP:
        if entry is None and world.continues_connection(service, _payload(frame, packet)):
            return _run_absent(world, frame, packet)
        owner = None if entry is None else entry.owner
        otherwise = "passed_udp_new" if entry is None else "passed_own"
        return _run_datagram(world, service, frame, packet, owner, otherwise)
    if entry is not None and entry.owner == world.host:
        if packet.is_syn or world.has_socket(packet):
            return "passed_own", frame
        entry = None
    if entry is None:
        return _run_absent(world, frame, packet)
    if packet.is_syn and entry.lingering:
        return "passed_syn", frame
    return _run_elsewhere(world, entry.owner, frame, packet)


def _payload(frame: bytes, packet: Packet) -> bytes:
    length = int.from_bytes(frame[packet.l4 + 4 : packet.l4 + 6])
    return frame[packet.l4 + 8 : min(packet.l4 + length, packet.l3 + packet.length)]


OBSERVED: Final = {
    "stray_forwarded": "observed_stray",
    "syn_forwarded": "observed_stray",
    "quic_forwarded": "observed_stray",
    "miss_flooded": "observed_miss",
    "miss_relayed": "observed_miss",
    "miss_no_flood": "observed_miss",
    "dropped_no_flags": "observed_drop",
}
"""Maps a packet's verdict in a forwarding service to its verdict in an observing service."""


def _observe(world: World, frame: bytes, packet: Packet) -> str:
    """Returns the verdict for a service that only observes.

    It is derived from the verdict that forwarding would give, with unlimited MTUs and without
    fragment state.
    """
    routes = {host: replace(route, mtu=1 << 20) for host, route in world.routes.items()}
    flood = None if world.flood is None else replace(world.flood, mtu=1 << 20)
    forwarding = replace(
        world, observed=frozenset(), routes=routes, flood=flood, relay=None, flavour=GUE_IPV4,
        fragments=None, sent=None,
    )  # fmt: skip
    verdict, _ = run_plain(forwarding, frame, packet)
    return OBSERVED.get(verdict, verdict)


def _run_datagram(
    world: World, service: int, frame: bytes, packet: Packet, owner: int | None, otherwise: str
) -> tuple[str, bytes]:
    """Handles a UDP datagram, whose QUIC connection id may override the session table.

    Args:
        owner: The host that claimed the datagram's addresses and ports, if any.
        otherwise: The verdict if the datagram stays on this host.
    """
    id_host = world.quic_host(service, frame, packet, owner is not None)
    is_elsewhere = owner not in (None, world.host)
    if id_host == world.host:
        return "passed_stale_entry" if is_elsewhere else otherwise, frame
    route = world.routes.get(id_host) if id_host in world.active else None
    if route is not None and id_host != owner:
        return wrap(world, route, frame, packet, 0, "quic_forwarded")
    may_reopen = is_elsewhere and route is None and world.flavour.name in ("gue", "geneve")
    if may_reopen and world.opens_connection(service, _payload(frame, packet)):
        return "passed_udp_new", frame
    return _run_elsewhere(world, owner, frame, packet) if is_elsewhere else (otherwise, frame)


def _run_absent(world: World, frame: bytes, packet: Packet) -> tuple[str, bytes]:
    if packet.is_syn:
        return "passed_syn", frame
    if world.has_socket(packet):
        return "passed_known", frame
    return _flood_miss(world, frame, packet, MARK_CONFIRM if packet.protocol == UDP else 0)


def _run_elsewhere(world: World, owner: int, frame: bytes, packet: Packet) -> tuple[str, bytes]:
    route = world.routes.get(owner)
    if packet.is_syn:
        if route is None:
            return "passed_syn", frame
        return wrap(world, route, frame, packet, 0, "syn_forwarded")
    if world.has_socket(packet):
        return "passed_stale_entry", frame
    if route is None:
        return _flood_miss(world, frame, packet)
    return wrap(world, route, frame, packet, 0, "stray_forwarded")


def _flood_miss(world: World, frame: bytes, packet: Packet, mark: int = 0) -> tuple[str, bytes]:
    mark |= MARK_FLOOD if world.agent_alive else MARK_FLOOD | MARK_NO_AGENT
    return _flood(world, frame, packet, mark, "miss_flooded")


def _flood(
    world: World, frame: bytes, packet: Packet, mark: int, verdict: str
) -> tuple[str, bytes]:
    if world.flood is None and world.relay is not None:
        relayed = MARK_RELAY | mark & MARK_CONFIRM
        return wrap(world, world.relay, frame, packet, relayed, "miss_relayed")
    if world.flood is None:
        return "miss_no_flood", frame
    return wrap(world, world.flood, frame, packet, mark, verdict)


# ---- the tunnel ----


def run_tunnel(world: World, frame: bytes, outer: Packet) -> tuple[str, bytes]:
    """Handles a packet that another host sent to this host or to the flood group."""
    shim = read_shim(world, frame, outer)
    if shim is None:
        return "tunnel_malformed", frame
    senders = {mapped(address): peer for address, peer in world.peers.items()}
    peer = senders.get(outer.source)
    if peer is None:
        return "tunnel_bad_source", frame
    to_group = outer.destination == mapped(world.flood_group)
    if shim.cookie not in (None, *(peer.flood if to_group else peer.unicast)):
        return "tunnel_bad_cookie", frame
    if not shim.is_well_formed or (shim.is_probe and to_group):
        return "tunnel_malformed", frame
    if shim.is_probe and shim.kind == PATH:
        announced = frame[shim.inner_at : shim.inner_at + 4]
        return "path_probed" if len(announced) == 4 and any(
            announced
        ) else "tunnel_malformed", frame
    if shim.is_probe and shim.kind == QUERY:
        return _reply_to_query(world, frame, outer, shim, peer.reply)
    if shim.is_probe:
        reply = reply_to_probe(frame, outer, peer.reply)
        return ("tunnel_malformed", frame) if reply is None else ("probe_answered", reply)
    is_flood = to_group or bool(shim.mark & MARK_FLOOD)
    is_search = is_flood or bool(shim.mark & MARK_RELAY)
    if shim.kind not in (4, 41):
        return "tunnel_malformed", frame
    try:
        inner = (parse_ipv4 if shim.kind == 4 else parse_ipv6)(frame, shim.inner_at)
    except NotReadableError:
        family = 4 if shim.kind == 4 else 6
        verdict, deliverable = model_odd.classify_unparsed(
            world, frame, shim.inner_at, family, is_search
        )
        return (
            _decapsulate(world, frame, outer, deliverable, verdict)
            if deliverable
            else (verdict, frame)
        )
    verdict = _classify_inner(world, inner, is_flood, is_search)
    if verdict == "misdirected":
        return _misdirected(world, frame, inner, shim.mark)
    if verdict == "delivered_syn" and not (world.has_earlier_connections or shim.mark & MARK_HOP):
        return _return_syn(world, frame, inner, peer)
    if verdict.startswith("delivered_"):
        model_odd.remember(world, frame, inner, None, 0)
        return _decapsulate(world, frame, outer, inner, verdict)
    return verdict, frame


def _return_syn(world: World, frame: bytes, inner: Packet, sender: Peer) -> tuple[str, bytes]:
    """Sends a SYN back to the host that forwarded it, if the tunnel format can mark it."""
    route = world.routes.get(sender.host)
    header = model_odd.read_header(frame, inner.l3, inner.family)
    has_marks = world.flavour.name in ("gue", "geneve")
    if route is None or not has_marks or (header and header.fragment == "first"):
        return "misdirected_dropped", frame
    return wrap(world, route, frame, inner, MARK_HOP, "syn_returned")


def _reply_to_query(
    world: World, frame: bytes, outer: Packet, shim: Shim, cookie: bytes
) -> tuple[str, bytes]:
    """Replies to a socket query, which carries a segment of the session after its nonce."""
    parse = {4: parse_ipv4, 41: parse_ipv6}.get(shim.mark)
    if parse is None:
        return "tunnel_malformed", frame
    try:
        segment = parse(frame, shim.inner_at + 8)
    except NotReadableError:
        return "tunnel_malformed", frame
    if (segment.destination, segment.destination_port, segment.protocol) not in world.services:
        return "tunnel_no_service", frame
    reply = reply_to_query(frame, outer, cookie, world.has_socket(segment))
    return ("tunnel_malformed", frame) if reply is None else ("probe_answered", reply)


def _classify_inner(world: World, inner: Packet, is_flood: bool, is_search: bool) -> str:
    if (inner.destination, inner.destination_port, inner.protocol) not in world.services:
        return "tunnel_no_service"
    if inner.is_syn:
        return "flood_syn" if is_search else "delivered_syn"
    if inner.protocol == UDP and not is_search:
        return "delivered_udp"
    if world.has_socket(inner):
        return "delivered_flood" if is_search else "delivered_stray"
    return "flood_unknown" if is_flood else "misdirected"


def _route_to_owner(world: World, frame: bytes, inner: Packet) -> Route | None:
    """Returns where a relay that cannot flood sends its only copy."""
    service = world.services[inner.destination, inner.destination_port, inner.protocol]
    entry = world.table.get((inner.source, inner.source_port, service))
    header = model_odd.read_header(frame, inner.l3, inner.family)
    if entry is None or entry.owner not in world.active or (header and header.fragment == "first"):
        return None
    return world.routes.get(entry.owner)


def _misdirected(world: World, frame: bytes, inner: Packet, mark: int) -> tuple[str, bytes]:
    if world.flood is None and world.relay is not None and mark & MARK_RELAY:
        world = replace(world, flood=_route_to_owner(world, frame, inner), relay=None)
    if mark & MARK_HOP or (world.flood is None and world.relay is None):
        return "misdirected_dropped", frame
    return _flood(world, frame, inner, MARK_FLOOD | MARK_HOP, "misdirected_flooded")


# Maps the (inner, outer) ECN fields to the new inner field, where it changes (RFC 6040 section 4.2,
# figure 4). 0 is Not-ECT, 1 is ECT(1), 2 is ECT(0), and 3 is CE. None means a drop.
ECN_CHANGES: Final[Mapping[tuple[int, int], int | None]] = {
    (0, 3): None,
    (1, 3): 3,
    (2, 1): 1,
    (2, 3): 3,
}


def _decapsulate(
    world: World, frame: bytes, outer: Packet, inner: Packet, verdict: str
) -> tuple[str, bytes]:
    """Decapsulates a packet. It keeps the source MAC and VLAN tags, and gets this host's MAC."""
    was = inner.tos & 3
    ecn = ECN_CHANGES.get((was, outer.tos & 3), was)
    if ecn is None:
        return "tunnel_ecn_dropped", frame
    body = bytearray(frame[inner.l3 :])
    if ecn != was and inner.family == 4:
        words = (body[0] & 15) * 4
        body[1] = body[1] & 0xFC | ecn
        body[10:12] = _updated_checksum(body[:words], inner.tos, body[1]).to_bytes(2)
    elif ecn != was:
        body[1] = body[1] & 0xCF | ecn << 4
    ethertype = b"\x08\x00" if inner.family == 4 else b"\x86\xdd"
    return verdict, world.mac + frame[6 : outer.l3 - 2] + ethertype + bytes(body)


def _updated_checksum(header: bytearray, old_tos: int, new_tos: int) -> int:
    """Updates a checksum incrementally (RFC 1624 equation 3), so that a wrong one stays wrong."""
    total = (~int.from_bytes(header[10:12]) & 0xFFFF) + (~old_tos & 0xFFFF) + new_tos
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
