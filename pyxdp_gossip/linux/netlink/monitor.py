# SPDX-License-Identifier: BSD-2-Clause
"""Monitors rtnetlink, and reports whether links, neighbours, routes or addresses have changed."""

from __future__ import annotations

import os
import select
import socket
import struct
import threading
from collections.abc import Iterable
from contextlib import suppress

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.linux.descriptors.closing import Closing
from pyxdp_gossip.linux.netlink.messages import (
    NDA_DST,
    NDA_LLADDR,
    NEIGHBOUR,
    NUD_DELAY,
    NUD_NOARP,
    NUD_PERMANENT,
    NUD_PROBE,
    NUD_REACHABLE,
    NUD_STALE,
    ROUTE,
    RTA_DST,
    read,
    values_of,
)
from pyxdp_gossip.linux.netlink.route_messages import family_of
from pyxdp_gossip.linux.netlink.routes import DEFAULT_PREFIX_MAX, RTN_LOCAL
from pyxdp_gossip.linux.netlink.socket import (
    HEADER,
    NETLINK_ROUTE,
    NetlinkSocket,
    messages,
)

EVERYTHING = frozenset(("link", "neighbour", "route", "address"))

# The bit mask of the multicast groups to subscribe to. They are these RTNLGRP_* values of
# linux/rtnetlink.h: LINK, NEIGH, IPV4_IFADDR, IPV4_ROUTE, IPV4_RULE, IPV6_IFADDR, IPV6_ROUTE,
# IPV6_RULE, NEXTHOP.
GROUPS = sum(1 << (group - 1) for group in (1, 3, 5, 7, 8, 9, 11, 19, 32))

ROUTE_KINDS = (24, 25)  # RTM_NEWROUTE, RTM_DELROUTE
RTPROT_KERNEL = 2  # This marks the local route of an address, which has its own notification.
RTM_NEWNEIGH, RTM_DELNEIGH = 28, 29
ADDRESS_BITS = {socket.AF_INET: 32, socket.AF_INET6: 128}

# Maps each message type to the kind of change that it reports. The types are RTM_NEW* and RTM_DEL*
# of links, addresses, routes, neighbours, rules and next-hop objects.
KINDS = {
    16: "link", 17: "link",
    20: "address", 21: "address",
    24: "route", 25: "route",
    RTM_NEWNEIGH: "neighbour", RTM_DELNEIGH: "neighbour",
    32: "route", 33: "route",
    104: "route", 105: "route",
}  # fmt: skip

# A bridge uses this address family for two kinds of notifications: link messages about its ports,
# and neighbour messages about its forwarding database. Neither kind affects a next hop.
AF_BRIDGE = 7
FAMILY_OFFSET = 16

NUD_VALID = NUD_PERMANENT | NUD_NOARP | NUD_REACHABLE | NUD_PROBE | NUD_STALE | NUD_DELAY

# The buffer holds about 2000 route changes while the monitor's thread is not running. Correctness
# does not depend on the size, because after an overflow the monitor reports all kinds as changed.
RECEIVE_BUFFER = 1 << 20

# The monitor caches the last MAC address of up to this many neighbours, to distinguish a real
# change from routine state transitions (REACHABLE, STALE, PROBE). The limit exceeds any ARP table
# in a POP. A full cache is cleared, and each neighbour's next notification then counts as a change.
NEIGHBOURS_MAX = 16384

# `close` waits this long for the thread, which only ever blocks in poll().
JOIN_TIMEOUT_S = 5.0


class Destinations:
    """Tests whether a route covers any of a set of addresses, at a constant cost per route.

    Args:
        bits: Maps each address family to its addresses, as integers.
    """

    def __init__(self, bits: dict[int, list[int]]) -> None:
        self._bits = bits
        # Caches the prefixes of the addresses, by family and prefix length.
        self._prefixes: dict[tuple[int, int], frozenset[int]] = {}

    def are_covered_by(self, message: memoryview) -> bool:
        """Returns whether the route in an RTM_NEWROUTE or RTM_DELROUTE covers one of the addresses.

        So does a default route, a local route, which may be a VIP's, or a malformed message.
        """
        try:
            family, length, *_, protocol, _scope, kind, _flags = ROUTE.unpack_from(
                message, HEADER.size
            )
        except struct.error:
            return True
        if family not in self._bits:
            return False
        if length <= DEFAULT_PREFIX_MAX or (kind == RTN_LOCAL and protocol != RTPROT_KERNEL):
            return True
        values = values_of(message, HEADER.size + ROUTE.size)
        host_bits = ADDRESS_BITS[family] - length
        prefixes = self._prefixes.get((family, length))
        if prefixes is None:
            prefixes = frozenset(bits >> host_bits for bits in self._bits[family])
            self._prefixes[family, length] = prefixes
        return int.from_bytes(values.get(RTA_DST, b""), "big") >> host_bits in prefixes


class NetlinkMonitor(Closing):
    """Receives rtnetlink notifications in a daemon thread, and reports what kind of object changed.

    The subscription is active when the constructor returns. To miss no change, create the monitor
    first, then read the kernel's state, and read it again after each wake-up.

    A neighbour only counts as changed if its MAC address appears, disappears or changes. The
    kernel's routine probes are ignored. This class is thread-safe.

    Raises:
        HostError: The kernel rejected the subscription.
    """

    def __init__(self) -> None:
        self._netlink = NetlinkSocket(NETLINK_ROUTE, GROUPS, RECEIVE_BUFFER)
        self._netlink.socket.setblocking(False)
        self._changed_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._stop_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._lock = threading.Lock()
        self._changed: set[str] = set()
        self._closed = False
        self._macs: dict[tuple[int, bytes], bytes] = {}
        self._destinations: Destinations | None = None
        self._thread = threading.Thread(target=self._run, name="xg-netlink", daemon=True)
        self._thread.start()

    def fileno(self) -> int:
        """Returns an eventfd that is readable while changes are pending, or -1 after `close`."""
        return self._changed_fd

    def set_destinations(self, destinations: Iterable[Address]) -> None:
        """Limits route notifications to default routes, local routes and these destinations.

        Without this filter, a routing daemon would cause many unrelated notifications. Call this
        method before querying the route to a new destination, so that no change is missed.
        """
        bits: dict[int, list[int]] = {socket.AF_INET: [], socket.AF_INET6: []}
        for address in destinations:
            bits[family_of(address)].append(int(address))
        self._destinations = Destinations(bits)

    def drain(self) -> frozenset[str]:
        """Returns the kinds that changed since the last call: link, neighbour, route or address.

        All four kinds are returned if the kernel dropped notifications. The result is empty if
        nothing changed, or if the monitor is closed.
        """
        with self._lock:
            if not self._closed:
                with suppress(BlockingIOError):
                    os.eventfd_read(self._changed_fd)
            changed = frozenset(self._changed)
            self._changed.clear()
            return changed

    def close(self) -> None:
        """Stops the thread and ends the subscription. Idempotent."""
        with self._lock:
            if self._closed:
                return
            self._closed = True
            self._changed.clear()
            os.eventfd_write(self._stop_fd, 1)
        if self._thread is not threading.current_thread():
            self._thread.join(JOIN_TIMEOUT_S)
        self._netlink.close()
        os.close(self._stop_fd)
        os.close(self._changed_fd)
        self._changed_fd = -1

    def _run(self) -> None:
        poller = select.poll()
        poller.register(self._netlink.socket, select.POLLIN)
        poller.register(self._stop_fd, select.POLLIN)
        while True:
            poller.poll()
            with self._lock:
                if self._closed:
                    return
            self._report(self._read())

    def _report(self, changed: set[str]) -> None:
        with self._lock:
            if self._closed or changed <= self._changed:
                return
            self._changed |= changed
            os.eventfd_write(self._changed_fd, 1)

    def _read(self) -> set[str]:
        """Reads one datagram and returns the kinds that changed, or all kinds after an overflow."""
        try:
            datagram = self._netlink.receive()
        except (BlockingIOError, InterruptedError):
            return set()
        except OSError:
            self._macs.clear()
            return set(EVERYTHING)
        return {
            KINDS[kind]
            for kind, _flags, _sequence, message in messages(datagram)
            if kind in KINDS and self._is_relevant(kind, message)
        }

    def _is_relevant(self, kind: int, message: memoryview) -> bool:
        if len(message) <= FAMILY_OFFSET or message[FAMILY_OFFSET] == AF_BRIDGE:
            return False
        if kind in ROUTE_KINDS and self._destinations is not None:
            return self._destinations.are_covered_by(message)
        if KINDS[kind] != "neighbour":
            return True
        return self._mac_changed(kind, message)

    def _mac_changed(self, kind: int, message: memoryview) -> bool:
        try:
            (_, index, state, _, _), values = read(message, NEIGHBOUR)
        except struct.error:
            return True  # A message that cannot be parsed may describe a relevant change.
        key = index, values.get(NDA_DST, b"")
        is_valid = kind == RTM_NEWNEIGH and state & NUD_VALID
        mac = values.get(NDA_LLADDR, b"") if is_valid else b""
        if self._macs.get(key) == mac:
            return False
        if len(self._macs) >= NEIGHBOURS_MAX:
            self._macs.clear()
        self._macs[key] = mac
        return True
