# SPDX-License-Identifier: BSD-2-Clause
"""Sends a netlink request and reads its reply, acknowledgement or dump.

The kernel replies at once, so each function in this package opens a socket just for its request.
Opening a socket costs about 10 us. In return, threads share no state, and each request uses the
calling thread's network namespace.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from array import array
from collections.abc import Container, Iterator, Sequence
from itertools import islice

from pyxdp_gossip._native import READ_BATCH, DatagramReader
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.descriptors.closing import Closing
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers

NETLINK_ROUTE = 0
NETLINK_SOCK_DIAG = 4

NLM_F_REQUEST = 0x01
NLM_F_ACK = 0x04
NLM_F_DUMP_INTR = 0x10
NLM_F_DUMP = 0x300
NLM_F_REPLACE = 0x100
NLM_F_EXCL = 0x200
NLM_F_CREATE = 0x400
NLM_F_CAPPED = 0x100
NLM_F_ACK_TLVS = 0x200

NLMSG_ERROR = 2
NLMSG_DONE = 3
NLMSGERR_ATTR_MSG = 1

SOL_NETLINK = 270
# With this option, the kernel limits a dump to the requested table or interface (Linux 4.20).
NETLINK_GET_STRICT_CHK = 12
SO_ATTACH_FILTER = 26
NETLINK_ADD_MEMBERSHIP = 1  # From include/uapi/linux/netlink.h. Python's socket module lacks it.
NETLINK_EXT_ACK = 11

# The size of the buffer for one datagram. The kernel puts at most 32 KiB of a dump into one
# datagram. A single reply also fits, even for a link with many attributes.
RECEIVE_BYTES = 64 * 1024
# One call of `notifications` reads at most this many datagrams, so that a storm of notifications
# cannot block its caller. The socket stays readable if more datagrams are pending.
DATAGRAMS_PER_CALL = 4096

# A dump is tried up to this many times if the kernel marks it as interrupted by a change. Each
# attempt reads everything again. If all attempts are interrupted, the table changes too fast for a
# consistent snapshot, and the last dump is as good as any other.
DUMP_ATTEMPTS = 5

HEADER = struct.Struct("=IHHII")
ERROR_CODE = struct.Struct("=i")
ATTRIBUTE = struct.Struct("=HH")


class NetlinkError(OSError):
    """The kernel rejected a request. `strerror` includes the kernel's extended ACK message."""


class NoFamilyError(HostError):
    """The kernel was built without this netlink family."""


class NoModuleError(HostError):
    """A request needs a kernel module that is not loaded, and that the kernel could not load.

    The kernel loads a module on the first request that needs it, unless the module is missing or
    blacklisted, or `kernel.modules_disabled` is set.

    Attributes:
        modules: The modules' names, separated by spaces.
    """

    def __init__(self, text: str = "", modules: str = "") -> None:
        super().__init__(text)
        self.modules = modules


def no_module(what: str, modules: str) -> NoModuleError:
    """Builds the error for a missing module. `what` completes "cannot {what}: ..."."""
    text = f"cannot {what}: a kernel module is missing; run `modprobe -a {modules}`"
    return NoModuleError(text, modules)


def host_error(error: OSError, what: str) -> HostError:
    """Converts a rejected request's error into a HostError for the operator.

    Args:
        error: The error that the kernel returned.
        what: The attempted operation, worded to complete "cannot {what}: ...".
    """
    if error.errno in (errno.EPERM, errno.EACCES):
        return HostError(f"cannot {what}: CAP_NET_ADMIN is missing; run as root")
    return HostError(f"cannot {what}: {error.strerror}")


def messages(buffer: memoryview) -> Iterator[tuple[int, int, int, memoryview]]:
    """Yields (type, flags, sequence number, whole message) for each message in a datagram."""
    offset = 0
    while offset + HEADER.size <= len(buffer):
        length, kind, flags, sequence, _port = HEADER.unpack_from(buffer, offset)
        if length < HEADER.size or offset + length > len(buffer):
            return
        yield kind, flags, sequence, buffer[offset : offset + length]
        offset += (length + 3) & ~3


def attributes(message: memoryview, offset: int) -> Iterator[tuple[int, memoryview]]:
    """Yields (type, raw value) for each attribute of a message, starting at `offset`."""
    while offset + ATTRIBUTE.size <= len(message):
        length, kind = ATTRIBUTE.unpack_from(message, offset)
        if length < ATTRIBUTE.size:
            return
        yield kind, message[offset + ATTRIBUTE.size : offset + length]
        offset += (length + 3) & ~3


def attach_filter(events: socket.socket, program: Sequence[tuple[int, int, int, int]]) -> None:
    """Attaches a classic BPF program, which drops unwanted notifications in the kernel."""
    code = array("B", b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    fprog = struct.pack("HP", len(program), code.buffer_info()[0])
    events.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, fprog)


class NetlinkSocket(Closing):
    """A netlink socket in the calling thread's network namespace, usable as a context manager.

    Args:
        protocol: The netlink family, such as NETLINK_ROUTE or NETLINK_SOCK_DIAG.
        groups: A bit mask of the multicast groups to join. Bit n - 1 stands for group n.
        receive_buffer: The size of the receive buffer in bytes, or 0 for the system's default.

    Attributes:
        overflows: The number of times that `notifications` found that messages had been dropped.

    Raises:
        NoFamilyError: The kernel does not have this netlink family.
        HostError: The kernel refused to open or bind the socket.
    """

    def __init__(self, protocol: int, groups: int = 0, receive_buffer: int = 0) -> None:
        try:
            self.socket = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol
            )
        except OSError as error:
            refused = host_error(error, f"open a netlink socket (protocol {protocol})")
            if error.errno == errno.EPROTONOSUPPORT:
                raise NoFamilyError(str(refused)) from error
            raise refused from error
        try:
            self.socket.setsockopt(SOL_NETLINK, NETLINK_EXT_ACK, 1)
            if receive_buffer:
                set_buffers(self.socket, receive=receive_buffer)
            self.socket.bind((0, groups))
        except OSError as error:
            self.socket.close()
            raise host_error(error, f"bind a netlink socket (protocol {protocol})") from error
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._reader: DatagramReader | None = None
        self.overflows = 0

    def close(self) -> None:
        self.socket.close()

    def receive(self) -> memoryview:
        """Receives one datagram. The returned view is valid until the next call.

        Raises:
            OSError: ENOBUFS if the kernel dropped multicast datagrams, or EAGAIN if the socket is
                non-blocking and empty.
        """
        return self._buffer[: self.socket.recv_into(self._buffer)]

    def notifications(self, kinds: Container[int]) -> Iterator[tuple[int, memoryview]]:
        """Yields the pending messages of some types, from at most DATAGRAMS_PER_CALL datagrams.

        Every connection that ends may cause a message, so the datagrams are read in bursts.
        """
        if self._reader is None:
            self._reader = DatagramReader(self.socket.fileno())
        for _burst in range(DATAGRAMS_PER_CALL // READ_BATCH):
            try:
                datagrams = self._reader.read(READ_BATCH)
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    return
                self.overflows += 1
                continue
            for datagram, _sender in datagrams:
                for found, _flags, _sequence, message in messages(memoryview(datagram)):
                    if found in kinds:
                        yield found, message
            if len(datagrams) < READ_BATCH:
                return

    def request(self, message: bytes) -> memoryview | None:
        """Sends one request and returns its reply, or None for a bare acknowledgement.

        Raises:
            NetlinkError: The kernel rejected the request.
        """
        self.socket.send(message)
        while True:
            for kind, flags, _sequence, data in messages(self.receive()):
                if kind == NLMSG_ERROR:
                    raise_if_refused(data, flags)
                    return None
                return data

    def reply(self, message: bytes) -> memoryview:
        """Sends a request and returns its reply. The returned view is valid until the next call.

        Raises:
            NetlinkError: The kernel rejected the request, or sent only an acknowledgement.
        """
        reply = self.request(message)
        if reply is None:
            raise NetlinkError(
                errno.ENODATA, "the kernel acknowledged the request but sent no reply"
            )
        return reply

    def dump(self, message: bytes) -> Iterator[tuple[int, memoryview]]:
        """Yields (type, message) for each entry of a dump. A view is valid until the next entry.

        Raises:
            NetlinkError: The kernel rejected the request.
            InterruptedDumpError: The entries changed during the dump, so some may be missing or
                duplicated.
        """
        self.socket.send(message)
        interrupted = False
        while True:
            for kind, flags, _sequence, data in messages(self.receive()):
                interrupted |= bool(flags & NLM_F_DUMP_INTR)
                if kind == NLMSG_ERROR:
                    raise_if_refused(data, flags)
                elif kind == NLMSG_DONE:
                    raise_if_refused(data, flags, echoes=False)
                    if interrupted:
                        raise InterruptedDumpError
                    return
                else:
                    yield kind, data

    def dump_all(self, message: bytes, limit: int | None = None) -> list[memoryview]:
        """Returns all entries of a dump, and retries if the kernel marks it as interrupted.

        Args:
            limit: The most entries to read. The socket is unusable once that many were returned.
        """
        for _attempt in range(DUMP_ATTEMPTS):
            found = []
            try:
                for _kind, data in islice(self.dump(message), limit):
                    found.append(memoryview(bytes(data)))
            except InterruptedDumpError:
                continue
            return found
        return found


def query(request: bytes, protocol: int = NETLINK_ROUTE) -> memoryview:
    """Sends one request on a new socket, and returns the reply. See `NetlinkSocket.reply`."""
    with NetlinkSocket(protocol) as netlink:
        return netlink.reply(request)


def query_all(
    request: bytes, protocol: int = NETLINK_ROUTE, limit: int | None = None
) -> list[memoryview]:
    """Requests one dump on a new socket, and returns its messages. See `NetlinkSocket.dump_all`."""
    with NetlinkSocket(protocol) as netlink:
        return netlink.dump_all(request, limit)


def query_family(request: bytes, limit: int | None = None) -> list[memoryview]:
    """Requests an rtnetlink dump of one address family, limited to the request's table or link.

    If the kernel lacks the family, as with `ipv6.disable=1`, it dumps all other families instead
    (rtnl_dump_all() in net/core/rtnetlink.c). Each message has its family in its first byte.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        netlink.socket.setsockopt(SOL_NETLINK, NETLINK_GET_STRICT_CHK, 1)
        found = netlink.dump_all(request, limit)
    return [message for message in found if message[HEADER.size] == request[HEADER.size]]


class InterruptedDumpError(Exception):
    """The dumped table changed while it was read (NLM_F_DUMP_INTR)."""


def raise_if_refused(data: memoryview, flags: int, *, echoes: bool = True) -> None:
    """Raises NetlinkError if a message carries an error.

    Args:
        data: An NLMSG_ERROR or NLMSG_DONE message. A dump may report its error only in NLMSG_DONE,
            as inet_diag does if the protocol's module is missing (netlink_dump_done() in Linux 6.1
            to 7.3).
        echoes: Whether the message contains a copy of the request, as NLMSG_ERROR does.
    """
    (code,) = ERROR_CODE.unpack_from(data, HEADER.size)
    if code == 0:
        return
    detail = extended_text(data, flags, echoes=echoes)
    text = os.strerror(-code) + (f" ({detail})" if detail else "")
    raise NetlinkError(-code, text)


def extended_text(data: memoryview, flags: int, *, echoes: bool = True) -> str:
    """Returns the extended ACK text of an NLMSG_ERROR or NLMSG_DONE message, or "".

    Source: Documentation/userspace-api/netlink/intro.rst, "Extended ACK".
    """
    if not flags & NLM_F_ACK_TLVS:
        return ""
    offset = HEADER.size + ERROR_CODE.size
    if echoes:
        (echoed,) = struct.unpack_from("=I", data, offset)
        offset += HEADER.size if flags & NLM_F_CAPPED else (echoed + 3) & ~3
    for kind, value in attributes(data, offset):
        if kind == NLMSGERR_ATTR_MSG:
            return bytes(value).rstrip(b"\0").decode("utf-8", "replace")
    return ""
