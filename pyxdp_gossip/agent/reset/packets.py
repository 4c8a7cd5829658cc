# SPDX-License-Identifier: BSD-2-Clause
"""Sends resets, tickles and ICMP errors to clients, and rebuilds a client's segment."""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Mapping
from typing import Final

from pyxdp_gossip._native import (
    URGENT_OF_AGENT,
    revert_client_backoff,
    tickle_clients,
    tickle_known_clients,
)
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventRecord
from pyxdp_gossip.forward.checksum import folded_sum
from pyxdp_gossip.forward.forwarder import pack_services
from pyxdp_gossip.linux.descriptors.closing import Closing
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from pyxdp_gossip.linux.netlink.vrf import bind_to_vrf
from pyxdp_gossip.session import Service

ACK: Final = 0x10
IPV4_BYTES: Final = 20
TTL: Final = 64
IPV6_HDRINCL: Final = 36  # linux/in6.h; Linux 4.5 and later
SEND_BYTES: Final = 8 << 20
"""The size of a raw socket's send buffer, in bytes.

The buffer holds the packets for thousands of clients at once. A queued packet uses 768 bytes.
"""
IP_FREEBIND: Final = 15  # linux/in.h: the VIP need not be an address of this host
IPV6_FREEBIND: Final = 78  # linux/in6.h; Linux 4.15 and later
NO_SERVICE: Final = bytes(24)
BACKOFF_STEPS: Final = 7
"""How many doublings of a single client's retransmission timeout (RTO) are reverted.

Each ICMP error reverts one doubling. Seven are enough for an RTO of 25 s.
"""
BACKOFF_STEPS_BULK: Final = 3
"""How many RTO doublings are reverted for each client, if many clients are prompted at once.

Three steps shorten an RTO of 12.8 s to 1.6 s. A client that has already waited 1.6 s then
retransmits at once, and would otherwise wait 11 s more.
"""


class ClientPackets(Closing):
    """Raw sockets that send whole IP packets, so that the source can be a service's VIP.

    Args:
        vrf: index of the VRF device through which clients are reached, or 0.

    Raises:
        HostError: the kernel refused a raw socket.
    """

    def __init__(self, vrf: int = 0) -> None:
        self._sockets: dict[int, socket.socket] = {}
        try:
            for version, family in families().items():
                self._sockets[version] = _raw_socket(family)
                bind_to_vrf(self._sockets[version], vrf)
        except OSError as error:
            self.close()
            raise HostError(
                f"cannot open a raw socket: {error.strerror}; run the agent as root"
            ) from None

    def tickle_all(
        self,
        family: int,
        keys: bytes | bytearray,
        services: bytes,
        share: int = 0,
        shares: int = 1,
        *,
        with_syn: bool = False,
    ) -> int:
        """Tickles many clients for which only the session keys are known.

        Args:
            keys: the packed session keys.
            services: the service rows, as returned by `tcp_rows()`.
            share, shares: the clients are split by key into `shares` parts, and only the part
                with the index `share` is tickled.
            with_syn: sends SYN-ACKs, as sessions with a DNAT entry on this host require
                (csrc/raw/tickle.h).

        Returns:
            The number of clients to which a segment was sent.
        """
        if family not in self._sockets:
            return 0
        fd = self._sockets[family].fileno()
        return tickle_clients(fd, family, services, keys, share, shares, with_syn)

    def tickle_known(self, records: bytes, services: bytes) -> None:
        """Tickles clients from which a packet was seen.

        Args:
            records: the struct xg_event records of those packets.
            services: the service rows, as returned by `tcp_rows()`.
        """
        for family, sender in self._sockets.items():
            tickle_known_clients(sender.fileno(), family, services, records, False)

    def reset_known(self, records: bytes, services: bytes) -> None:
        """Sends a reset to each client. The arguments are the same as for `tickle_known`."""
        for family, sender in self._sockets.items():
            tickle_known_clients(sender.fileno(), family, services, records, True)

    def revert_backoff(self, record: bytes, services: Mapping[int, Service]) -> None:
        """Makes one backed-off client retransmit now (RFC 6069; see csrc/raw/rto_revert.h).

        The client is also tickled. A client that only receives data has nothing to retransmit, but
        the tickle makes that client repeat an acknowledgement that may have been lost.

        Args:
            record: the struct xg_event of the client's first lost segment.
            services: maps each slot to its service.
        """
        record, row = _with_single_row(record, services)
        self.revert_backoff_many(record, row, BACKOFF_STEPS)
        self.tickle_known(record, row)

    def revert_backoff_many(
        self, records: bytes, services: bytes, steps: int = BACKOFF_STEPS_BULK
    ) -> None:
        """Makes many backed-off clients retransmit their data now.

        By default this method sends fewer ICMP errors per client than `revert_backoff` does. Fewer
        are enough for clients that have already waited for a while. `services` is the result of
        `tcp_rows()`.
        """
        for family, sender in self._sockets.items():
            revert_client_backoff(sender.fileno(), family, services, records, steps)

    def close(self) -> None:
        """Closes the sockets."""
        for opened in self._sockets.values():
            opened.close()


def tcp_rows(services: Mapping[int, Service]) -> bytes:
    """Packs the services into rows indexed by slot, for the functions that send to many clients.

    Rows are filled only for TCP services whose `forward` is not "observe". All others are zeros.
    """
    wanted = {
        slot: pack_services({slot: service})
        for slot, service in services.items()
        if service.protocol == "tcp" and service.forward != "observe"
    }
    return b"".join(wanted.get(slot, NO_SERVICE) for slot in range(max(wanted, default=-1) + 1))


def _with_single_row(record: bytes, services: Mapping[int, Service]) -> tuple[bytes, bytes]:
    """Returns the record with its slot changed to 0, and a service table with only that slot.

    The table has the format of `tcp_rows()`. A single row avoids packing all services, of which
    there may be thousands.
    """
    found = EventRecord.unpack(record)
    service = services.get(found.slot)
    return found._replace(slot=0).pack(), tcp_rows({0: service} if service else {})


def families() -> dict[int, socket.AddressFamily]:
    """Maps each IP version that the kernel supports to its address family.

    With `ipv6.disable=1`, the result has only IPv4.
    """
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).close()
    except OSError as error:
        if error.errno == errno.EAFNOSUPPORT:
            return {4: socket.AF_INET}
    return {4: socket.AF_INET, 6: socket.AF_INET6}


def _raw_socket(family: socket.AddressFamily) -> socket.socket:
    raw = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW)
    set_buffers(raw, send=SEND_BYTES)
    if family == socket.AF_INET6:
        raw.setsockopt(socket.IPPROTO_IPV6, IPV6_HDRINCL, 1)
        raw.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
    else:
        raw.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
    return raw


def injected_segment(
    service: Service, client: Address, client_port: int, seq: int, ack: int
) -> bytes:
    """Rebuilds the client's last segment without its data, for injection into the local stack.

    The segment carries URGENT_OF_AGENT in its urgent pointer, which TCP ignores without the URG
    flag. csrc/bpf/sent_resets.bpf.c uses this mark to recognize the resets that the kernel sends in
    reply to injected segments.
    """
    addresses = client.packed + service.vip.packed
    fields = client_port, service.port, seq, ack, 0x50, ACK, 0, 0, URGENT_OF_AGENT
    tcp = struct.pack("!HHIIBBHHH", *fields)
    pseudo = addresses + struct.pack("!II", len(tcp), socket.IPPROTO_TCP)
    tcp = tcp[:16] + _checksum(pseudo + tcp) + tcp[18:]
    if client.version == 6:
        return struct.pack("!IHBB", 6 << 28, len(tcp), socket.IPPROTO_TCP, TTL) + addresses + tcp
    ip = struct.pack("!BBHHHBB", 0x45, 0, IPV4_BYTES + len(tcp), 0, 0x4000, TTL, socket.IPPROTO_TCP)
    return ip + _checksum(ip + addresses) + addresses + tcp


def _checksum(data: bytes) -> bytes:
    return (~folded_sum(data) & 0xFFFF).to_bytes(2, "big")
