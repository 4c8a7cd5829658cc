# SPDX-License-Identifier: BSD-2-Clause
"""Lets a program (the *guest*) open AF_XDP sockets on an interface that an agent uses.

The kernel allows one XDP program on an interface, and one AF_XDP socket on a queue. So the agent
lends the guest its queues, and runs the guest's XDP program after its own. The guest listens on an
abstract Unix socket that is named after the interface, and the agent tries to connect to it once a
second. Then:

1. The agent stops its AF_XDP loops, which frees the queues. Its XDP program forwards by itself.
2. The agent sends the program array that its XDP program tail-calls for each frame that it passes.
3. The guest puts its filter into that array, and binds its sockets.
4. The connection ends when the guest closes its sockets or dies. The agent then empties the array
   and starts its loops again.

Because the guest is the listener, an agent that restarts finds it before binding any queue.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import threading
import time
import warnings
from typing import Final

from pyxdp_gossip.bpf import libbpf
from pyxdp_gossip.bpf.libbpf import BpfMap
from pyxdp_gossip.errors import HostError, KernelError

SLOT: Final = bytes(4)  # The key of the only element of the agent's program array.
AGENT_WAIT_S: Final = 4.0
RETRY_S: Final = 0.5
MESSAGE_MAX: Final = 256
CREDENTIALS: Final = struct.Struct("3i")  # The pid, uid and gid in struct ucred.


def _address(ifindex: int) -> str:
    return f"\0pyxdp-gossip/guest/{ifindex}"


class Guest:
    """The guest's side: puts the guest's XDP program into each connecting agent's program array.

    Args:
        program_fd: an XDP program that was loaded with multi-buffer support, like the agent's.

    Raises:
        HostError: the interface already has a guest, or no agent grants access to it.
    """

    def __init__(self, interface: str, ifindex: int, program_fd: int) -> None:
        self._interface, self._ifindex = interface, ifindex
        self._program = program_fd.to_bytes(4, "little")
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._connection: socket.socket | None = None
        # The descriptor of the agent's program array. The kernel empties a program array once no
        # descriptor refers to it, so the guest keeps this one open while the agent is down.
        self._array_fd = -1
        self._is_closed = False
        try:
            self._listen()
            self._wait_for_agent()
        except BaseException:
            self.disown()
            raise
        self._thread = threading.Thread(target=self._follow, name="xg-guest", daemon=True)
        self._thread.start()

    def _listen(self) -> None:
        try:
            self._listener.bind(_address(self._ifindex))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise KernelError(
                f"{self._interface}: other AF_XDP sockets already share this interface with the "
                "agent; close them first",
                errno.EBUSY,
            ) from None
        self._listener.listen()

    def _wait_for_agent(self) -> None:
        self._listener.settimeout(AGENT_WAIT_S)
        try:
            self._accept()
        except TimeoutError:
            raise HostError(
                f"{self._interface} already has an XDP program, and no agent responded. If the "
                "agent attached that program, start the agent, and run this process as root or as "
                "the agent's user. If another process's XskSockets attached it, run with "
                "CAP_SYS_ADMIN. For any other program, pass its socket map as xskmap="
            ) from None
        self._listener.settimeout(None)

    def _accept(self) -> None:
        """Waits for an agent to connect, and puts the guest's program into its program array."""
        if self._connection:
            self._connection.close()
        self._connection = connection = self._listener.accept()[0]
        connection.settimeout(AGENT_WAIT_S)
        refusal, fds, _, _ = socket.recv_fds(connection, MESSAGE_MAX, 1)
        connection.settimeout(None)
        if not fds:
            raise HostError(f"{self._interface}: {refusal.decode(errors='replace')}")
        os.set_inheritable(fds[0], False)
        previous, self._array_fd = self._array_fd, fds[0]
        if previous >= 0:
            os.close(previous)
        BpfMap("next_program", self._array_fd, 1, 4).update(SLOT, self._program)

    def _follow(self) -> None:
        """Waits until the agent disconnects, and accepts the next agent, until `close`."""
        while not self._is_closed:
            with contextlib.suppress(OSError, HostError):
                assert self._connection is not None
                self._connection.recv(1)
                if not self._is_closed and not libbpf.attached_mode(self._ifindex):
                    self._warn("the agent has detached its program")
            try:
                self._accept()
            except (OSError, HostError) as error:
                if not self._is_closed:
                    self._warn(str(error))
                    time.sleep(RETRY_S)

    def _warn(self, reason: str) -> None:
        text = (
            f"the sockets on {self._interface} receive nothing until an agent shares the "
            f"interface again: {reason}"
        )
        warnings.warn(text, RuntimeWarning, 1)

    def close(self) -> None:
        """Gives the interface back to the agent. Close the AF_XDP sockets first."""
        self._is_closed = True
        for one in filter(None, (self._listener, self._connection)):
            with contextlib.suppress(OSError):
                # The shutdown wakes the thread if it is blocked in accept() or recv().
                one.shutdown(socket.SHUT_RDWR)
        # The garbage collector may call `close` in the guest's thread, which cannot join itself.
        if threading.current_thread() is not self._thread:
            self._thread.join(AGENT_WAIT_S)
        self.disown()

    def disown(self) -> None:
        """Closes this process's descriptors.

        A forked child calls this method, because its copies would keep the connection to the agent
        open, and the agent would not get its queues back.
        """
        self._listener.close()
        if self._connection:
            self._connection.close()
        array_fd, self._array_fd = self._array_fd, -1
        if array_fd >= 0:
            os.close(array_fd)


class GuestConnection:
    """The agent's connection to a guest."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    @classmethod
    def requested_on(cls, ifindex: int) -> GuestConnection | None:
        """Connects to an interface's guest, or returns None if it has none. It does not block.

        Any user can bind an abstract address, so a guest is accepted only if it runs as root or as
        the agent's own user.
        """
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        if connection.connect_ex(_address(ifindex)) == 0:
            peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size)
            if CREDENTIALS.unpack(peer)[1] in (0, os.geteuid()):
                return cls(connection)
            cls(connection).refuse("the agent lends its queues only to root and to its own user")
        connection.close()
        return None

    def grant(self, array: BpfMap) -> None:
        """Sends the program array to the guest."""
        # If the guest has already disconnected, `has_ended` reports that later.
        with contextlib.suppress(OSError):
            socket.send_fds(self._connection, [b"granted"], [array.fd], socket.MSG_NOSIGNAL)

    def refuse(self, reason: str) -> None:
        """Makes the guest raise an error with this reason, and ends the connection."""
        with self._connection, contextlib.suppress(OSError):
            self._connection.send(reason.encode(), socket.MSG_NOSIGNAL)

    @property
    def has_ended(self) -> bool:
        """Whether the guest has closed its sockets, or has died."""
        try:
            return not self._connection.recv(1)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def close(self) -> None:
        """Ends the connection. The guest then waits for the next agent."""
        self._connection.close()
