# SPDX-License-Identifier: BSD-2-Clause
"""Serves a UDP port through AF_XDP, with payloads and addresses instead of frames."""

from __future__ import annotations

import errno
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from ipaddress import ip_address
from operator import index
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar

from pyxdp_gossip import netlink
from pyxdp_gossip._native.rings import Datagram, UdpPort, pack_datagram
from pyxdp_gossip.afxdp.closing import Closing
from pyxdp_gossip.afxdp.frame_filter import Addresses, IpAddress, prefixes_of
from pyxdp_gossip.afxdp.loop_waiter import deadline_of
from pyxdp_gossip.afxdp.packet_stream import BURST, let_others_run, wait_for_any
from pyxdp_gossip.afxdp.umem import HINTS
from pyxdp_gossip.afxdp.xsk_sockets import XskSockets
from pyxdp_gossip.afxdp.xsk_types import XskStatistics
from pyxdp_gossip.bpf import failures
from pyxdp_gossip.errors import HostError

if TYPE_CHECKING:
    from typing_extensions import Buffer

__all__ = ["Datagram", "DatagramStream", "UdpSocket"]

Item = TypeVar("Item")
PORT_MAX: Final = 65535
FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class DatagramStream(Iterator[Item], AsyncIterator[Item], Generic[Item]):
    """An iterator for both `for` and `async for`, which a `UdpSocket` creates.

    Args:
        take: returns the next item without waiting, or a false value.
        takes_per_turn: after this many items, other asyncio tasks get to run.
        sockets: the sockets to wait for.
        timeout_s: the iteration ends after this many seconds without an item.
    """

    def __init__(
        self,
        take: Callable[[], Item | None],
        takes_per_turn: int,
        sockets: XskSockets,
        timeout_s: float | None,
    ) -> None:
        self._take = take
        self._takes_per_turn = self._left = takes_per_turn
        self._sockets = sockets
        self._timeout_s = timeout_s

    def __next__(self) -> Item:
        while not (item := self._take()):
            if not wait_for_any(self._sockets, self._timeout_s):
                raise StopIteration
        return item

    async def __anext__(self) -> Item:
        while True:
            if not self._left:
                self._left = self._takes_per_turn
                await let_others_run()
            self._left -= 1
            if item := self._take():
                return item
            if not await self._sockets._waiter().wait(self._sockets, deadline_of(self._timeout_s)):
                raise StopAsyncIteration


class UdpSocket(Closing):
    """A UDP server's socket that bypasses the network stack: `UdpSocket.open("eth0", 7)`.

        with xg.UdpSocket.open("eth0", 7) as server:
            for datagram in server.datagrams():
                datagram.reply(datagram.payload)

    It serves IPv4 and IPv6, and checks and writes the checksums. The host's firewall sees neither
    the datagrams nor the replies. Fragments, and datagrams from this host itself, go to the host.
    Only one thread at a time may use the socket, but any thread may close it.

    Args:
        sockets: the AF_XDP sockets underneath, which filter for the port. `open` creates them.
        port: the UDP port.
        sources: the addresses from which `send_to` may send. It uses the first of each family.

    Attributes:
        sockets, port: the arguments of the same names.
    """

    def __init__(self, sockets: XskSockets, port: int, sources: Iterable[IpAddress]) -> None:
        self.sockets = sockets
        self.port = port
        self._mtu = sockets[0]._link.mtu
        pools = [one._rx_frame_pool() for one in sockets]
        self._port = UdpPort(pools, self._mtu, partial(_send_error, sockets.interface))
        # Maps each IP version to a raw socket, and to the source address of `send_to`.
        self._senders: dict[int, tuple[socket.socket, IpAddress]] = {}
        with ExitStack() as stack:
            stack.enter_context(sockets)
            for source in sources:
                if source.version not in self._senders:
                    raw = socket.socket(
                        FAMILIES[source.version], socket.SOCK_RAW, socket.IPPROTO_RAW
                    )
                    self._senders[source.version] = stack.enter_context(raw), source
            self._stack = stack.pop_all()

    @classmethod
    def open(
        cls,
        interface: str,
        port: int,
        *,
        address: Addresses = None,
        queues: Iterable[int] | None = None,
        mode: str = "auto",
        frames: int | None = None,
    ) -> Self:
        """Starts to receive the datagrams to a port. The host keeps all other traffic.

        Args:
            interface: the interface's name, in the calling thread's network namespace.
            port: the destination port, 1..65535.
            address: the destination: a unicast address, a prefix, or several. None selects the
                addresses that the interface has now.
            queues, mode, frames: as in `XskSockets.open`.

        Raises:
            ValueError: an argument is out of range.
            HostError: the kernel refused, or another XDP program is attached. The message suggests
                a remedy.
        """
        if not 1 <= index(port) <= PORT_MAX:
            raise ValueError(f"port is {port}, expected 1..{PORT_MAX}")
        if address is None and not (address := netlink.addresses_of(interface)):
            raise HostError(f"{interface} has no address: add one, or pass address=")
        prefixes = prefixes_of(address)
        if any(one.is_multicast or one.is_unspecified or not one.prefixlen for one in prefixes):
            raise ValueError(f"address is {address!r}, expected unicast addresses of this host")
        sockets = XskSockets.open(
            interface, udp=port, address=prefixes, queues=queues, mode=mode, frames=frames
        )
        sources = sorted((one[0] for one in prefixes), key=lambda one: one.is_link_local)
        return cls(sockets, port, sources)

    def datagrams(self, timeout_s: float | None = None) -> DatagramStream[Datagram]:
        """Returns the received datagrams one by one, for a `for` or an `async for` loop.

        Args:
            timeout_s: the loop ends after this many seconds without a datagram. With None it never
                ends.

        Raises:
            ValueError: during the loop, the socket was closed.
            HostError: during the loop, the interface was removed.
        """
        receive = self._port.receive

        def take() -> Datagram | None:
            return found[0] if (found := receive(1)) else None

        return DatagramStream(take, BURST, self.sockets, timeout_s)

    def bursts(
        self, timeout_s: float | None = None, size: int = BURST
    ) -> DatagramStream[list[Datagram]]:
        """Returns the received datagrams in lists, for a `for` or an `async for` loop.

        Args:
            timeout_s: as in `datagrams`.
            size: the most datagrams in a list. The socket never waits for a list to fill.

        Raises:
            ValueError, HostError: as in `datagrams`.
        """
        if size < 1:
            raise ValueError(f"size is {size}, expected 1 or more")
        return DatagramStream(partial(self._port.receive, size), 2, self.sockets, timeout_s)

    def reply(self, datagrams: Iterable[Datagram], payloads: Iterable[Buffer | None]) -> int:
        """Replies to many datagrams, with far fewer system calls than `Datagram.reply` needs.

        Args:
            datagrams: datagrams that this socket has received.
            payloads: a bytes-like object for each, or None for no reply.

        Returns:
            The number of replies.

        Raises:
            ValueError: a payload does not fit into the interface's MTU, or the arguments differ in
                length. The replies before it are sent.
            HostError: the kernel accepts no frames, because the interface is down or was removed.
        """
        return self._port.reply(datagrams, payloads)

    def send_to(
        self, payload: Buffer, address: tuple[str | IpAddress, int], source: str | None = None
    ) -> None:
        """Sends a datagram from this socket's port to any address.

        Unlike a reply, it needs a route and a neighbour. So it goes through the kernel's stack and
        firewall, and costs about as much as on an ordinary socket.

        Args:
            payload: a bytes-like object.
            address: the destination's address and port.
            source: the source address. None selects the socket's first one of that family.

        Raises:
            ValueError: the payload does not fit into the interface's MTU, the address is invalid
                or of a family that the socket does not serve, or the socket is closed.
            HostError: the kernel refused, for example because it has no route.
        """
        self.fileno()  # This raises if the socket is closed.
        to, port = ip_address(address[0]), address[1]
        if to.version not in self._senders or not 1 <= port <= PORT_MAX:
            raise ValueError(
                f"cannot send to {address!r}: expected a port in 1..{PORT_MAX}, and an IP version "
                "that this socket serves"
            )
        raw, default = self._senders[to.version]
        own = ip_address(source) if source else default
        packet = pack_datagram(own.packed, self.port, to.packed, port, payload, self._mtu)
        scope = (0, self.sockets[0].index) if to.version == 6 and to.is_link_local else ()
        try:
            raw.sendto(packet, (str(ip_address(to.packed)), 0, *scope))
        except OSError as error:
            raise HostError(f"cannot send to {to}: {error.strerror}") from None

    @property
    def invalid(self) -> int:
        """The number of datagrams dropped for a wrong checksum or length, or a group as sender."""
        return self._port.invalid

    def statistics(self) -> XskStatistics:
        """Returns the kernel's counters, summed over the queues."""
        return self.sockets.statistics()

    def fileno(self) -> int:
        """Returns a descriptor that is readable while datagrams wait."""
        return self.sockets.fileno()

    def close(self) -> None:
        """Gives the port back to the host. It is safe to call more than once."""
        self._stack.close()

    def __repr__(self) -> str:
        return f"<UdpSocket port {self.port} on {self.sockets!r}>"


def _send_error(interface: str, error: OSError) -> HostError:
    return failures.system_error(f"cannot send on {interface}", error.errno or errno.EIO, HINTS)
