# SPDX-License-Identifier: BSD-2-Clause
"""Lists the connections that a DNAT rule redirects to a proxy, and detects their close."""

from __future__ import annotations

import errno
import os
import socket
import struct
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from pyxdp_gossip._native import EVENT_CLOSE, EVENT_CLOSE_LINGER, EVENT_OPEN, pack_event
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.messages import (
    NESTED,
    TYPE_MASK,
    build_request,
    nested,
    pack_attributes,
)
from pyxdp_gossip.linux.netlink.sock_diag import Services, slots_of
from pyxdp_gossip.linux.netlink.socket import (
    ATTRIBUTE,
    NETLINK_ADD_MEMBERSHIP,
    NLM_F_DUMP,
    SOL_NETLINK,
    NetlinkError,
    NetlinkSocket,
    NoFamilyError,
    NoModuleError,
    attach_filter,
    attributes,
    host_error,
    no_module,
)
from pyxdp_gossip.session import Service

NETLINK_NETFILTER: Final = 12
GROUPS: Final = (2, 3)  # NFNLGRP_CONNTRACK_UPDATE and NFNLGRP_CONNTRACK_DESTROY
UPDATED: Final = 1 << 8 | 0  # NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_NEW
DESTROYED: Final = 1 << 8 | 2  # NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_DELETE
GET: Final = 1 << 8 | 1  # IPCTNL_MSG_CT_GET
FAMILY: Final = struct.Struct("=Bxxx")  # struct nfgenmsg
# These attributes are from linux/netfilter/nfnetlink_conntrack.h. The type of a nested attribute
# has its highest bit set.
TUPLE_ORIGINAL, TUPLE_REPLY, STATUS, PROTOINFO, STATUS_MASK = 1, 2, 3, 4, 26
PROTOINFO_TCP, TCP_STATE = 1, 1
TUPLE_IP, TUPLE_PROTOCOL = 1, 2
PROTOCOL, SOURCE_PORT, DESTINATION_PORT = 1, 2, 3
SRC_NAT, DST_NAT = 1 << 4, 1 << 5
# The length of nlmsghdr and nfgenmsg, which precede a message's attributes.
HEADERS: Final = 16 + 4
SOURCE_REWRITTEN: Final = 2  # The `is_nat` of struct xg_event if only the source is translated.
OPEN_STATES: Final = range(3, 6)  # TCP_CONNTRACK_ESTABLISHED, FIN_WAIT and CLOSE_WAIT
TIME_WAIT, CLOSED = 7, 8  # TCP_CONNTRACK_TIME_WAIT and TCP_CONNTRACK_CLOSE
TCP: Final = bytes([socket.IPPROTO_TCP])
PROTOCOLS: Final = {"tcp": TCP, "udp": bytes([socket.IPPROTO_UDP])}
IPV4_TUPLE: Final = struct.Struct("=12s4s4s4s8s1s7s2s6s2s")
"""The usual start of an IPv4 entry: its original tuple, as pairs of attribute headers and values.

This struct is a fast path. Every connection of a proxy behind NAT causes an event, and parsing the
attributes one by one takes ten times as long as one unpack."""
IPV4_TUPLE_HEADERS: Final = (
    ATTRIBUTE.pack(52, NESTED | TUPLE_ORIGINAL)
    + ATTRIBUTE.pack(20, NESTED | TUPLE_IP)
    + ATTRIBUTE.pack(8, 1),
    ATTRIBUTE.pack(8, 2),
    ATTRIBUTE.pack(28, NESTED | TUPLE_PROTOCOL) + ATTRIBUTE.pack(5, PROTOCOL),
    bytes(3) + ATTRIBUTE.pack(6, SOURCE_PORT),
    bytes(2) + ATTRIBUTE.pack(6, DESTINATION_PORT),
)
# The size of the socket's receive buffer in bytes, enough for 10,000 events between two reads.
RECEIVE_BUFFER: Final = 16 << 20
ENTRIES_PER_PART: Final = 512  # Parsing this many entries takes a few milliseconds.
COUNT_PATH: Final = "/proc/sys/net/netfilter/nf_conntrack_count"
MAX_PATH: Final = "/proc/sys/net/netfilter/nf_conntrack_max"
# The count of a full table stays a little below the limit, because entries are evicted and expire.
FULL_PERCENT: Final = 90
NUMBER_BYTES: Final = 32

Tuple = tuple[int, bytes, bytes, bytes, bytes, bytes]
"""The IP version and the protocol, and the source and destination addresses, each with its port."""


def tracked_connections() -> int:
    """Returns the number of conntrack entries in the calling thread's network namespace.

    Raises:
        OSError: The count cannot be read at the moment, for example for lack of a descriptor.
    """
    return _read_number(COUNT_PATH)


def table_use_percent() -> int:
    """Returns how full the table is, or 0 without a limit. It raises like `tracked_connections`."""
    limit = _read_number(MAX_PATH)
    return min(100, 100 * tracked_connections() // limit) if limit else 0


def is_loaded() -> bool:
    """Returns whether nf_conntrack is in the kernel, without making the kernel load it."""
    return os.access(COUNT_PATH, os.F_OK)


def _read_number(path: str) -> int:
    # The count is read four times a second, and `open()` would take three times as long as
    # `os.open()` and `os.read()`.
    try:
        file = os.open(path, os.O_RDONLY)
    except FileNotFoundError:  # The module nf_conntrack is not loaded.
        return 0
    try:
        return int(os.read(file, NUMBER_BYTES))
    finally:
        os.close(file)


def translated_services(services: Iterable[Service], entries_max: int) -> set[Service]:
    """Returns the services that have a DNAT entry among the first `entries_max` such entries.

    The kernel lists the entries in the order of their hashes, so these are a random sample.

    Raises:
        NoModuleError: The kernel has no ctnetlink.
        HostError: The kernel rejected the query.
    """
    tuples = map(_original_tuple, islice(_entries(DST_NAT, DST_NAT), entries_max))
    return _among(services, {(protocol, vip, port) for _, protocol, _, _, vip, port in tuples})


def translation_targets(services: Iterable[Service], entries_max: int) -> set[Service]:
    """Like `translated_services`, for the services to whose address and port DNAT leads."""
    entries = islice(_entries(DST_NAT, DST_NAT), entries_max)
    return _among(services, {_tuple(entry, TUPLE_REPLY)[1:4] for entry in entries})


def _among(services: Iterable[Service], ends: set[tuple[bytes, bytes, bytes]]) -> set[Service]:
    return {
        service
        for service in services
        if (PROTOCOLS[service.protocol], service.vip.packed, service.port.to_bytes(2)) in ends
    }


def _entries(status: int, mask: int) -> Iterator[memoryview]:
    """Yields the entries that have `status` in the bits of `mask`. Each is valid until the next."""
    # The kernel applies this filter since Linux 5.15.
    wanted = {STATUS: status.to_bytes(4, "big"), STATUS_MASK: mask.to_bytes(4, "big")}
    request = build_request(GET, NLM_F_DUMP, FAMILY.pack(socket.AF_UNSPEC), wanted)
    try:
        # Skip the dump if conntrack is empty, because the request would make the kernel load the
        # module nf_conntrack_netlink.
        if tracked_connections():
            with NetlinkSocket(NETLINK_NETFILTER) as netlink:
                yield from (message for _, message in netlink.dump(request))
    except OSError as error:
        raise _refused(error, "list the connections behind NAT") from error


def _refused(error: OSError, what: str) -> HostError:
    # See nfnetlink_rcv_msg() in net/netfilter/nfnetlink.c.
    if error.errno in (errno.EINVAL, errno.EOPNOTSUPP):
        return no_module(what, "nf_conntrack_netlink")
    return host_error(error, what)


class ConntrackListener:
    """Reports the services' connections in conntrack, and their close.

    A connection has closed when its entry enters TIME_WAIT, or is destroyed in another state. The
    listener does not subscribe to these events until `listen` is called, because the kernel then
    builds events for every connection on the host.
    """

    def __init__(self, services: Services) -> None:
        self._slots = slots_of(services)
        self._is_subscribed = False
        self._netlink: NetlinkSocket | None = None
        with suppress(NoFamilyError):  # A kernel without netfilter has no NAT.
            self._netlink = NetlinkSocket(NETLINK_NETFILTER, 0, RECEIVE_BUFFER)
            self._netlink.socket.setblocking(False)

    def change_services(self, services: Services) -> None:
        """Replaces the set of services whose connections are reported."""
        self._slots = slots_of(services)

    def listen(self) -> None:
        """Subscribes to the events. Idempotent.

        Raises:
            HostError: The kernel rejected the subscription.
        """
        if self._is_subscribed or self._netlink is None:
            return
        try:
            _pass_only_closes(self._netlink.socket)
            for group in GROUPS:
                self._netlink.socket.setsockopt(SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, group)
        except OSError as error:
            raise host_error(error, "subscribe to the events of connection tracking") from error
        self._is_subscribed = True

    def read(self, now: int) -> bytes:
        """Returns a CLOSE or CLOSE_LINGER record for each connection that has closed.

        Args:
            now: The time for the records, in ns.
        """
        if self._netlink is None or not self._is_subscribed:
            return b""
        # If an event is lost, `find_closed` finds that close later.
        return b"".join(
            self._event(message, EVENT_CLOSE if kind == DESTROYED else EVENT_CLOSE_LINGER, now)
            for kind, message in self._netlink.notifications((UPDATED, DESTROYED))
        )

    def dump(self, now: int, gone: Collection[bytes] = ()) -> Iterator[bytes]:
        """Yields an OPEN record for each open DNAT connection of the services, a few at a time.

        Args:
            gone: Packed addresses. A connection that leads to one gets a CLOSE record instead.

        Raises:
            HostError: The kernel rejected the query.
        """
        return self._dump(_entries(DST_NAT, DST_NAT), now, gone, 0)

    def dump_rewritten(self, now: int) -> Iterator[bytes]:
        """Like `dump`, for the connections of which only the source is translated."""
        return self._dump(_entries(SRC_NAT, SRC_NAT | DST_NAT), now, (), SOURCE_REWRITTEN)

    def _dump(
        self, entries: Iterator[memoryview], now: int, gone: Collection[bytes], is_nat: int
    ) -> Iterator[bytes]:
        if self._netlink is None or not self._slots:
            return
        records = (
            record if record and _tcp_state(message) in OPEN_STATES else b""
            for message in entries
            for kind in [EVENT_CLOSE if gone and _backend(message) in gone else EVENT_OPEN]
            for record in [self._record_of(message, kind, now, is_nat)]
        )
        # Without the module, the XDP program reports each session at its next packet.
        with suppress(NoModuleError):
            while part := list(islice(records, ENTRIES_PER_PART)):
                yield b"".join(part)

    def _event(self, message: memoryview, kind: int, now: int) -> bytes:
        """Returns an event's record, or b"" unless the connection goes to a service via NAT."""
        record = self._record_of(message, kind, now)
        return record if record and _status(message) & (SRC_NAT | DST_NAT) else b""

    def _record_of(self, message: memoryview, kind: int, now: int, is_nat: int = 0) -> bytes:
        """Returns a record for an entry's original tuple, or b"" if it matches no service."""
        family, protocol, client, port, vip, vip_port = _original_tuple(message)
        slot = self._slots.get((vip_port, vip.ljust(16, b"\0"))) if protocol == TCP else None
        if slot is None:
            return b""
        return pack_event(kind, family, slot, port, client.ljust(16, b"\0"), now, is_nat)

    def find_closed(self, records: Iterable[bytes], now: int) -> bytes:
        """Looks up each session in conntrack, and returns records for those that have closed.

        Events alone are not sufficient. If `nf_conntrack_events` is 0, the kernel sends no
        events. With the default value, it only sends events for connections that began while a
        listener was subscribed.

        Args:
            records: One `struct xg_event` for each session.

        Raises:
            HostError: The kernel rejected a query.
        """
        # `_slots` lists an IPv4 VIP twice: first in plain form, then IPv4-mapped. Iterating in
        # reverse makes the plain form overwrite the mapped form.
        endpoints = {slot: end for end, slot in reversed(self._slots.items())}
        events = []
        with NetlinkSocket(NETLINK_NETFILTER) as netlink:
            for record in records:
                family, slot = record[1], int.from_bytes(record[2:4], sys.byteorder)
                port, client = record[4:6], record[16:32]
                if slot not in endpoints:
                    continue
                state = _look_up(netlink, family, client, port, *endpoints[slot])
                if state in (None, TIME_WAIT, CLOSED):
                    kind = EVENT_CLOSE if state is None else EVENT_CLOSE_LINGER
                    events.append(pack_event(kind, family, slot, port, client, now))
        return b"".join(events)

    def close(self) -> None:
        """Ends the subscription."""
        if self._netlink:
            self._netlink.close()


def _pass_only_closes(events: socket.socket) -> None:
    """Attaches a filter that passes one event for each connection, at its close.

    The filter passes the update to TIME_WAIT, and a destroy event in any other state. It finds the
    state with the kernel's search for netlink attributes (Documentation/networking/filter.rst).
    """
    load, load_x, load_byte, load_byte_at_x, search, copy_to_x, jump_if, done = (
        0x00, 0x01, 0x30, 0x50, 0x20, 0x07, 0x15, 0x06,
    )  # fmt: skip
    top, inner = 0xFFFFF00C, 0xFFFFF010  # SKF_AD_NLATTR and SKF_AD_NLATTR_NEST
    message_type = (load_byte, 0, 0, 4)  # This is the low byte of nlmsg_type.
    # Each classic BPF instruction is (opcode, instructions to skip if true, instructions to skip if
    # false, operand).
    program = (
        (load, 0, 0, HEADERS),
        (load_x, 0, 0, PROTOINFO), (search, 0, 0, top), (jump_if, 9, 0, 0),
        (load_x, 0, 0, PROTOINFO_TCP), (search, 0, 0, inner), (jump_if, 6, 0, 0),
        (load_x, 0, 0, TCP_STATE), (search, 0, 0, inner), (jump_if, 3, 0, 0),
        (copy_to_x, 0, 0, 0), (load_byte_at_x, 0, 0, ATTRIBUTE.size), (jump_if, 2, 0, TIME_WAIT),
        # If the state is not TIME_WAIT or is missing, pass only a destroy event.
        message_type, (jump_if, 2, 3, DESTROYED & 0xFF),
        # If the state is TIME_WAIT, pass only an update event.
        message_type, (jump_if, 0, 1, UPDATED & 0xFF),
        (done, 0, 0, 0xFFFF), (done, 0, 0, 0),
    )  # fmt: skip
    attach_filter(events, program)


def _original_tuple(message: memoryview) -> Tuple:
    if len(message) >= HEADERS + IPV4_TUPLE.size:
        found = IPV4_TUPLE.unpack_from(message, HEADERS)
        if found[::2] == IPV4_TUPLE_HEADERS:
            source, destination, protocol, port, destination_port = found[1::2]
            return 4, protocol, source, port, destination, destination_port
    return _tuple(message, TUPLE_ORIGINAL)


def _tuple(message: memoryview, direction: int) -> Tuple:
    parts = nested(_attribute(message, direction))
    addresses, ports = nested(parts.get(TUPLE_IP)), nested(parts.get(TUPLE_PROTOCOL))
    # The source is attribute 1 (CTA_IP_V4_SRC) or 3 (CTA_IP_V6_SRC). The destination's attribute
    # has the next number.
    first = 1 if 1 in addresses else 3
    return (
        4 if first == 1 else 6,
        ports.get(PROTOCOL, b""),
        addresses.get(first, b""),
        ports.get(SOURCE_PORT, b""),
        addresses.get(first + 1, b""),
        ports.get(DESTINATION_PORT, b""),
    )


def _backend(message: memoryview) -> bytes:
    """Returns the address to which an entry's destination is translated."""
    return _tuple(message, TUPLE_REPLY)[2]


def _attribute(message: memoryview, wanted: int) -> bytes:
    for kind, value in attributes(message, HEADERS):
        if kind & TYPE_MASK == wanted:
            return bytes(value)
    return b""


def _status(message: memoryview) -> int:
    return int.from_bytes(_attribute(message, STATUS), "big")


def _tcp_state(message: memoryview) -> int:
    # The state is the first attribute of CTA_PROTOINFO_TCP (tcp_to_nlattr() in the kernel).
    at = 2 * ATTRIBUTE.size
    return int.from_bytes(_attribute(message, PROTOINFO)[at : at + 1])


def _look_up(
    netlink: NetlinkSocket, family: int, client: bytes, port: bytes, vip_port: bytes, vip: bytes
) -> int | None:
    """Returns the TCP state of a connection's entry, or None if it has no entry."""
    length, source = (4, 1) if family == 4 else (16, 3)
    addresses = {source: client[:length], source + 1: vip[:length]}
    ports = {PROTOCOL: TCP, SOURCE_PORT: port, DESTINATION_PORT: vip_port}
    parts = {
        NESTED | TUPLE_IP: pack_attributes(addresses),
        NESTED | TUPLE_PROTOCOL: pack_attributes(ports),
    }
    fixed = FAMILY.pack(socket.AF_INET if family == 4 else socket.AF_INET6)
    request = build_request(GET, 0, fixed, {NESTED | TUPLE_ORIGINAL: pack_attributes(parts)})
    try:
        return _tcp_state(netlink.reply(request))
    except NetlinkError as error:
        if error.errno == errno.ENOENT:
            return None
        raise _refused(error, "look up a connection behind NAT") from error
