# SPDX-License-Identifier: BSD-2-Clause
"""Connects one stand-in's core to its sockets, in the place of an agent and its XDP program."""

from __future__ import annotations

import socket
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from bench.scaling.stand_ins import MEASURED, OWNER
from bench.scaling.stand_ins.core import StandInCore
from bench.scaling.stand_ins.sessions import UNUSED, Sessions
from pyxdp_gossip import _native as native
from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.agent.formats.control_messages import _header, path_payload, probe_payload
from pyxdp_gossip.agent.health.health import CHECK_INTERVAL_NS
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.event_records import EventKind, EventRecord
from pyxdp_gossip.forward.cookie import tunnel_cookie
from pyxdp_gossip.gossip import events
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.wire.header import is_urgent
from pyxdp_gossip.gossip.wire.messages import HostReport
from pyxdp_gossip.linux.netlink.socket_buffers import SO_RCVBUFFORCE
from pyxdp_gossip.popbox.names import POP_MTU, host_address
from pyxdp_gossip.release import RELEASE
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

Datagram = tuple[bytes, Endpoint]

PEER: Final = host_address(MEASURED).ipv4
BUFFER_BYTES: Final = 4 << 20
EVENTS_PER_CALL: Final = 1024  # The core copies the remaining events after each full batch.
REPLIES: Final = {
    native.GUE_PROBE: native.GUE_PROBE_REPLY,
    native.GUE_QUERY: native.GUE_QUERY_REPLY,
}


def bound_socket(address: str, port: int) -> socket.socket:
    """Returns a UDP socket whose multicast does not reach the other stand-ins."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
    sock.bind((address, port))
    return sock


def receive_all(sock: socket.socket) -> list[Datagram]:
    """Returns the datagrams that are queued in a socket."""
    received = []
    with suppress(BlockingIOError):
        while True:
            received.append(sock.recvfrom(POP_MTU, socket.MSG_DONTWAIT))
    return received


class StandIn:
    """One host with `sessions` open sessions.

    Attributes:
        due_at: When `run` must be called next, in ns.
        peer_states: Counts how often the measured agent has entered each state, as seen from here.
    """

    def __init__(self, host: int, config: Config, sessions: int) -> None:
        address, now = host_address(host).ipv4, time.monotonic_ns()
        secret, own = config.gossip.keys[0].secret, packed16(ip_address(address))
        self._cookies = {
            peer: tunnel_cookie(secret, own, packed16(ip_address(peer)))
            for peer in (PEER, host_address(OWNER).ipv4)
        }
        self._group = str(config.gossip.group), config.gossip.port
        self._peer_tunnel = PEER, config.dataplane.tunnel_port
        self._inbox: list[Datagram] = []
        self._open_interval_ns = self._opened_at = self._report_at = self.due_at = 0
        self.gossip = bound_socket(address, config.gossip.port)
        self.tunnel = bound_socket(address, config.dataplane.tunnel_port)
        self.peer_states: Counter[events.MemberState] = Counter()
        self.core = StandInCore(host, config, sessions, now)
        self.sessions = Sessions(host, sessions)
        self._open(sessions, now)
        while self.core.datagrams_to_send(now):
            pass  # These sessions were announced before the measured agent started.

    def set_open_rate(self, opens_per_s: int) -> None:
        """Opens and closes this many sessions a second from now on."""
        self._open_interval_ns = NS_PER_S // opens_per_s if opens_per_s else 0
        self._opened_at = time.monotonic_ns()

    def on_gossip(self, received: Sequence[Datagram]) -> None:
        """Queues the measured agent's datagrams for the next iteration."""
        for data, source in received:
            if source[0] == PEER:
                self._inbox.append((data, source))
                if is_urgent(data):
                    self.due_at = 0

    def on_tunnel(self, received: Sequence[Datagram]) -> None:
        """Handles control messages as the XDP program of a host without sockets does."""
        now = time.monotonic_ns()
        for data, source in received:
            kind, body = data[1], data[native.GUE_LEN :]
            if data[0] != native.GUE_CONTROL:
                continue
            if kind in REPLIES:
                self.tunnel.sendto(_header(REPLIES[kind], self._cookies[source[0]]) + body, source)
            elif kind == native.GUE_PROBE_REPLY:
                self.core.handle_event(events.ProbeAnswered(MEASURED, int.from_bytes(body)), now)
            elif kind == native.GUE_PATH:
                path = EventRecord(
                    EventKind.PATH, 4, 0, 0, MEASURED, POP_MTU, POP_MTU, bytes(16), now
                )
                self.core.handle_event(events.PathProbes(path.pack()), now)

    def run(self, now: int) -> None:
        """Runs one iteration of an agent's loop."""
        if self._open_interval_ns:
            count, rest_ns = divmod(now - self._opened_at, self._open_interval_ns)
            self._opened_at = now - rest_ns
            self._open(min(count, UNUSED), now)
        if self._inbox:
            self.core.receive_datagrams(self._inbox, now)
            self._inbox = []
        self.core.handle_timer(now)
        if now >= self._report_at:
            self._report(now)
        for event in iter(self.core.next_event, None):
            self._on_event(event)
        for destination, data in self.core.datagrams_to_send(now):
            self.gossip.sendto(data, destination or self._group)
        self.due_at = self.core.next_timer() or 0

    def _open(self, count: int, now: int) -> None:
        for done in range(0, count, EVENTS_PER_CALL):
            records = self.sessions.open(min(EVENTS_PER_CALL, count - done))
            self.core.handle_event(events.SocketEvents(records), now)

    def _report(self, now: int) -> None:
        self._report_at = now + CHECK_INTERVAL_NS
        major, minor, patch = map(int, RELEASE.split("."))
        report = HostReport(time.time_ns() // NS_PER_MS, 0, 0, 0, 0, 0, True, (major, minor, patch))
        self.core.handle_event(events.ReportUpdated(report), now)

    def _on_event(self, event: events.OutgoingEvent) -> None:
        cookie = self._cookies[PEER]
        if isinstance(event, events.ProbeWanted):
            self.tunnel.sendto(probe_payload(cookie, event.nonce), self._peer_tunnel)
        elif isinstance(event, events.PathProbesWanted):
            self.tunnel.sendto(path_payload(cookie, POP_MTU, POP_MTU, 4), self._peer_tunnel)
        elif isinstance(event, events.MemberChanged):
            self.peer_states[event.state] += 1
