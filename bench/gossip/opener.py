# SPDX-License-Identifier: BSD-2-Clause
"""Runs a process that opens real connections on one host, and reads the times that it records."""

from __future__ import annotations

import mmap
from contextlib import suppress
from ipaddress import IPv4Address
from itertools import count as counting
from typing import Final

from bench.harness import programs
from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.popbox import Box, names

# The first client address. Each host has its own range of clients on its loopback interface.
CLIENTS: Final = IPv4Address("10.77.0.0")
CLIENTS_PER_HOST: Final = 32 << 8
CLIENTS_PER_RUN: Final = 32
PORTS: Final = 50_000  # The ports per client address, from FIRST_PORT. This must match opener.c.
FIRST_PORT: Final = 1024
WORD_BYTES: Final = 8
HEADER_WORDS: Final = 1  # The number of 64-bit values in the header of the times file.
WORDS_PER_CONNECTION: Final = 3  # The number of 64-bit values per connection.
STOP_TIMEOUT_S: Final = 30.0
NS_PER_MS: Final = 1e6
NS_PER_S: Final = 1e9

_numbers = counting(1)


def first_client(host: int) -> IPv4Address:
    """Returns the first client address of a host's range."""
    return CLIENTS + host * CLIENTS_PER_HOST


class Opener:
    """A running `csrc/opener.c` process, which opens no connection until `start` is called.

    Args:
        box: the POP. `host` must have its client addresses (from `first_client`) on loopback.
        count: the total number of connections.
        rate: the number of connections per second.
        keep: the most connections that are open at once. At this limit, the oldest is reset.
    """

    def __init__(self, box: Box, host: int, count: int, rate: int, keep: int) -> None:
        self.host, self.count, self.keep = host, count, keep
        number = next(_numbers)
        name = f"opener-{number}"
        # Use new client addresses, so that an earlier opener's table entries do not count as hits.
        self._client = first_client(host) + number * CLIENTS_PER_RUN % CLIENTS_PER_HOST
        if count > CLIENTS_PER_RUN * PORTS:
            raise ValueError(f"{count} connections: at most {CLIENTS_PER_RUN * PORTS}")
        path = box.host_folder(host) / f"{name}.times"
        path.write_bytes(bytes(WORD_BYTES * (HEADER_WORDS + WORDS_PER_CONNECTION * count)))
        words = [path, count, rate, keep, names.VIP4, names.VIP_PORT, self._client]
        argv = [str(programs.opener()), *map(str, words)]
        self._process = box.start_on_host(host, name, argv, piped=True)
        with path.open("r+b") as file:
            self._words = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def start(self) -> None:
        """Starts opening connections at the configured rate."""
        pipe = self._process.popen.stdin
        assert pipe is not None  # The process was started with pipes.
        pipe.write(b"\n")
        pipe.flush()

    def stop(self) -> None:
        """Ends the process, which resets its open connections so that both ends close."""
        pipe = self._process.popen.stdin
        assert pipe is not None  # The process was started with pipes.
        with suppress(BrokenPipeError):
            pipe.close()
        self._process.popen.wait(STOP_TIMEOUT_S)

    def check(self) -> None:
        """Raises RuntimeError if the process has exited early."""
        status = self._process.popen.poll()
        if status is not None:
            tail = self._process.log_tail()
            raise RuntimeError(f"{self._process.name} ended with status {status}: {tail}")

    @property
    def opened(self) -> int:
        """The number of connections that have been accepted so far."""
        return int(self._words[0])

    @property
    def rate(self) -> float:
        """The achieved connections per second. A busy machine falls short of the requested rate."""
        return (
            (self.count - 1) * NS_PER_S / (self.accepted_at(self.count - 1) - self.accepted_at(0))
        )

    def has_closed(self, number: int) -> bool:
        """Returns whether connection `number` was reset to stay within `keep`."""
        return self.opened > number + self.keep

    def accepted_at(self, number: int) -> int:
        """Returns the monotonic time in ns just before connection `number` was accepted."""
        return int(self._words[HEADER_WORDS + WORDS_PER_CONNECTION * number])

    def lateness_ns(self, number: int) -> int:
        """Returns how far behind schedule connection `number` started, in ns.

        The opener has real-time priority, so the delay comes from the machine, not from the agents.
        """
        return int(self._words[HEADER_WORDS + WORDS_PER_CONNECTION * number + 1])

    def arithmetic_ns(self, number: int) -> int:
        """Returns the ns that a fixed computation took just before connection `number`."""
        return int(self._words[HEADER_WORDS + WORDS_PER_CONNECTION * number + 2])

    def key(self, number: int) -> bytes:
        """Returns the session table key of connection `number`."""
        client = self._client + number // PORTS
        return pack_key4(client.packed, FIRST_PORT + number % PORTS, 0)
