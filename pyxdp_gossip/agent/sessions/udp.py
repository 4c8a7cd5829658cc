# SPDX-License-Identifier: BSD-2-Clause
"""Expires idle UDP sessions. The BPF programs learn UDP sessions from this host's replies.

A QUIC packet that no host has recorded is flooded for 0.4 s before the local server gets it, so its
client retransmits. This happens once, for example to a connection that was idle when the agents
first started.

While this agent is down, the UDP clients of a host that crashes keep being forwarded to it. UDP has
no retransmission that would show a missing reply, and a live owner sends its replies directly. To
test the owner, the XDP program would have to divert datagrams of healthy sessions, because it
cannot copy one.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from pyxdp_gossip._native import pack_event
from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.addresses import packed16, unpacked16
from pyxdp_gossip.agent.sessions.claims import close_record, slot_of
from pyxdp_gossip.event_records import EventKind, session_in
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.session import REPLY_TRACKED_SESSIONS, Service
from pyxdp_gossip.units import NS_PER_S

# The most sessions that one poll checks, which takes a few milliseconds. Further sessions that are
# due wait for the next poll.
POLL_BATCH: Final = 4096
DEFAULT_IDLE_S: Final = 300  # the idle timeout of learned sessions if `idle_timeout_s` is 0
# The shortest idle timeout. The BPF programs update a client's reply time only once a second, so
# the timeout must be well above one second.
IDLE_MIN_S: Final = 5
_KEY: Final = codec_of("xg_client_key", "client_be", "client_port_be", "port_be", "vip_be")


class UdpSessions:
    """Checks each UDP session twice per idle timeout for a recent reply to its client.

    Args:
        answered: returns the BPF map `answered_clients`, with the time of the last reply to each
            client. The map is replaced when the first UDP service is added.
        services: maps each slot to its service; a reload changes it in place.
        idle_timeout_s: the setting of that name in [gossip].
    """

    def __init__(
        self, answered: Callable[[], BpfMap], services: Mapping[int, Service], idle_timeout_s: int
    ) -> None:
        self._answered = answered
        self._services = services
        self._idle_ns = max(idle_timeout_s or DEFAULT_IDLE_S, IDLE_MIN_S) * NS_PER_S
        # Maps each session to the time of its next check, earliest first.
        self._check_at: OrderedDict[bytes, int] = OrderedDict()
        self._drained_at: int | None = None

    def __len__(self) -> int:
        return len(self._check_at)

    def initial_sessions(self, now: int) -> bytes:
        """Returns OPEN records for the sessions that began before this agent started."""
        slots = {
            (service.port.to_bytes(2, "big"), _folded(service)): slot
            for slot, service in self._services.items()
            if service.sessions in REPLY_TRACKED_SESSIONS
        }
        records = []
        for key in self._answered().each_key() if slots else ():
            client, client_port, port, vip = _KEY.unpack(key)
            slot = slots.get((port, vip))
            if slot is None or self._is_idle(key, now):
                continue
            address = unpacked16(client)
            packed = address.packed.ljust(16, b"\0")
            records.append(
                pack_event(EventKind.OPEN, address.version, slot, client_port, packed, now)
            )
        self.add(records, now)
        return b"".join(records)

    def has(self, record: bytes) -> bool:
        """Returns whether the session of a record is current."""
        return session_in(record) in self._check_at

    def sessions(self) -> list[bytes]:
        """Returns all current UDP sessions, as identifiers from `session_in`."""
        return list(dict.keys(self._check_at))  # An OrderedDict's own iterator looks up each key.

    def set_draining(self, is_draining: bool, now: int) -> None:
        """Starts or ends a drain.

        One idle timeout after a drain starts, all UDP sessions are closed. Otherwise, a client that
        never becomes idle would keep the drain from ending.
        """
        if not is_draining:
            self._drained_at = None
        elif self._drained_at is None:
            self._drained_at = now + self._idle_ns

    def is_drained(self, now: int) -> bool:
        """Returns whether a drain has lasted one idle timeout, so no UDP session is claimed."""
        return self._drained_at is not None and now >= self._drained_at

    def add(self, records: Iterable[bytes], now: int) -> None:
        """Starts following the sessions that the BPF programs have claimed, if they are UDP."""
        for record in records:
            session = session_in(record)
            service = self._services.get(slot_of(session))
            if service is not None and service.protocol == "udp":
                self._check_at[session] = now + self._idle_ns // 2
                self._check_at.move_to_end(session)

    def drop_slots(self, slots: Collection[int]) -> None:
        """Stops following the sessions of removed services."""
        for session in [session for session in self._check_at if slot_of(session) in slots]:
            del self._check_at[session]

    def poll(self, now: int) -> bytes:
        """Returns CLOSE records for the idle sessions, or for all sessions once `is_drained`."""
        closed, is_drained = [], self.is_drained(now)
        for _ in range(POLL_BATCH):
            if not self._check_at or (next(iter(self._check_at.values())) > now and not is_drained):
                break
            session, _ = self._check_at.popitem(last=False)
            key = self._key(session)
            if is_drained or self._is_idle(key, now):
                closed.append(close_record(session, now))
                self._answered().delete(key)
            else:
                self._check_at[session] = now + self._idle_ns // 2
        return b"".join(closed)

    def _is_idle(self, key: bytes, now: int) -> bool:
        answered_at = self._answered().lookup(key)
        return answered_at is None or (
            now - int.from_bytes(answered_at, sys.byteorder) >= self._idle_ns
        )

    def _key(self, session: bytes) -> bytes:
        """Builds the struct xg_client_key for a session identifier from `session_in`."""
        service = self._services[slot_of(session)]
        client = session[5:] if session[0] == 6 else bytes(10) + b"\xff\xff" + session[5:9]
        return _KEY.pack(client, session[3:5], service.port.to_bytes(2, "big"), _folded(service))


def _folded(service: Service) -> bytes:
    """Folds the VIP into 32 bits, as folded_vip() in csrc/bpf/lib/udp_sessions.h does."""
    vip = int.from_bytes(packed16(service.vip))
    halves = vip ^ vip >> 64
    return ((halves ^ halves >> 32) & 0xFFFFFFFF).to_bytes(4)
