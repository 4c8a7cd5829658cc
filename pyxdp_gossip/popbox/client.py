# SPDX-License-Identifier: BSD-2-Clause
"""Holds many HTTP/1.1 connections open in one process, and reports the outcome of each.

Run it as `python -m pyxdp_gossip.popbox.client PLAN`, where PLAN is a `Plan` in JSON. It writes
events to standard output and reads commands from standard input, one JSON object per line:

* out `{"event": "ready"}`: Every connection has received its first response or is broken.
* out `{"event": "progress", "broken", "requests", "bytes"}`: The totals, four times per second.
* in  `{"do": "died", "host": n}`: Host n was killed, so its connections need not be waited for.
* in  `{"do": "finish"}`: Complete the running requests, send one more per connection, and exit.
* out `{"event": "result", "connections": [...]}`: The last line, with an `Outcome` per connection.

A broken connection is not reopened, because the number of broken connections is the measurement.
A connection that has completed `requests_each` requests is closed and replaced by a new one.
"""

import asyncio
import contextlib
import hashlib
import json
import random
import sys
from collections.abc import AsyncIterator, Set
from dataclasses import asdict, dataclass

STALL_S = 15.0
"""A connection is broken after this long without data. By then TCP has retransmitted at least five
times."""
PARALLEL_OPENS = 64
"""The most connections that may wait for their first response at the same time.

The limit is smaller than any listen backlog, so that no backlog overflows.
"""
PROGRESS_S = 0.25
CHUNK_BYTES = 65536
HEADER_LINES_MAX = 32


@dataclass(frozen=True, slots=True)
class Plan:
    """The workload of one client process.

    Attributes:
        downloads: The number of connections that fetch the long file repeatedly. These have the
            lowest connection numbers. All other connections fetch the small file.
        interval_s: The mean pause between two small requests, with a jitter of 50% either way.
        requests_each: The number of requests after which a connection is closed and replaced, or 0
            to keep every connection open until the end. If it is not 0, a download connection is
            replaced after one download.
        first_port: If it is set, the connections use consecutive source ports, starting with this
            port. The router then picks the same next hop for a connection in every run.
    """

    vip: str
    port: int
    connections: int
    downloads: int
    seed: int
    interval_s: float
    small_sha256: str
    long_sha256: str
    requests_each: int = 0
    first_port: int | None = None


@dataclass(slots=True)
class Outcome:
    """The outcome of one connection, together with the earlier connections that it replaced.

    Attributes:
        broken: The reason why the connection broke, or None if it survived until the end.
        owner_died: Whether the owner had already been killed when the connection broke. A break
            before the kill is never attributed to the owner's death.
        opened: The number of connections that were opened, including the replacements.
    """

    kind: str
    owner: int | None = None
    broken: str | None = None
    owner_died: bool = False
    wrong_bytes: bool = False
    requests: int = 0
    bytes: int = 0
    opened: int = 0


class BrokenConnectionError(Exception):
    """The connection is no longer usable. The message is the reason, in one word."""


@contextlib.asynccontextmanager
async def breakage() -> AsyncIterator[None]:
    """Converts a stall, a network error or a malformed response to `BrokenConnectionError`."""
    try:
        async with asyncio.timeout(STALL_S):
            yield
    except TimeoutError:
        raise BrokenConnectionError("stalled") from None
    except asyncio.IncompleteReadError:
        raise BrokenConnectionError("eof") from None
    except (ConnectionError, OSError) as error:
        raise BrokenConnectionError(type(error).__name__) from None
    except (ValueError, asyncio.LimitOverrunError):
        raise BrokenConnectionError("malformed") from None


class Connection:
    """One client connection, from its first request to its last."""

    def __init__(self, plan: Plan, number: int, dead: Set[int]) -> None:
        self._plan = plan
        self._dead = dead
        self._random = random.Random(f"{plan.seed}/{number}")
        self._local: tuple[str, int] | None = None
        if plan.first_port is not None:
            self._local = ("::" if ":" in plan.vip else "0.0.0.0", plan.first_port + number)
        is_download = number < plan.downloads
        self.outcome = Outcome("download" if is_download else "requests")

    async def run(
        self, opens: asyncio.Semaphore, ready: asyncio.Event, stop: asyncio.Event
    ) -> None:
        """Sends requests until `stop` is set, then one more, and records the `outcome`."""
        try:
            await self._run_one(opens, ready, stop)
            while not stop.is_set():
                self.outcome.owner = None
                await self._run_one(opens, ready, stop)
        except BrokenConnectionError as error:
            self.outcome.broken = str(error)
        except asyncio.CancelledError:
            self.outcome.broken = "owner_died"
        finally:
            ready.set()
            broken, owner = self.outcome.broken, self.outcome.owner
            self.outcome.owner_died = broken is not None and owner in self._dead

    async def _run_one(
        self, opens: asyncio.Semaphore, ready: asyncio.Event, stop: asyncio.Event
    ) -> None:
        """Opens one TCP connection, sends its requests, and closes it."""
        plan, writer = self._plan, None
        is_download = self.outcome.kind == "download"
        requests_max = 1 if is_download and plan.requests_each else plan.requests_each
        try:
            async with opens:
                async with breakage():
                    reader, writer = await asyncio.open_connection(
                        plan.vip, plan.port, local_addr=self._local
                    )
                self.outcome.opened += 1
                await self._request(reader, writer, "/small")
            ready.set()
            done = 0
            while not stop.is_set() and (done < requests_max or not requests_max):
                await self._next_request(reader, writer)
                done += 1
            await self._request(reader, writer, "/small")
        finally:
            if writer is not None:
                writer.transport.abort()

    async def _next_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if self.outcome.kind == "download":
            await self._request(reader, writer, "/long")
            return
        await asyncio.sleep(self._plan.interval_s * self._random.uniform(0.5, 1.5))
        await self._request(reader, writer, "/small")

    async def _request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str
    ) -> None:
        async with breakage():
            writer.write(f"GET {path} HTTP/1.1\r\nHost: vip\r\n\r\n".encode())
            await writer.drain()
            status = await self._read_line(reader)
            length, host = await self._read_headers(reader)
        if status[:2] != [b"HTTP/1.1", b"200"]:
            raise BrokenConnectionError("status")
        if self.outcome.owner is None:
            self.outcome.owner = host
        elif host != self.outcome.owner:
            raise BrokenConnectionError("other_host")
        await self._read_body(reader, length, path)
        self.outcome.requests += 1

    @staticmethod
    async def _read_line(reader: asyncio.StreamReader) -> list[bytes]:
        return (await reader.readuntil(b"\r\n")).split()

    async def _read_headers(self, reader: asyncio.StreamReader) -> tuple[int, int]:
        """Returns the content length and the host id, or raises ValueError if either is missing."""
        found: dict[bytes, int] = {}
        for _ in range(HEADER_LINES_MAX):
            words = await self._read_line(reader)
            if not words:
                break
            if words[0].lower() in (b"content-length:", b"x-host:"):
                found[words[0].lower()] = int(words[1])
        if len(found) != 2:
            raise ValueError("the response lacks the Content-Length or X-Host header")
        return found[b"content-length:"], found[b"x-host:"]

    async def _read_body(self, reader: asyncio.StreamReader, length: int, path: str) -> None:
        digest = hashlib.sha256()
        while length > 0:
            async with breakage():
                chunk = await reader.read(min(CHUNK_BYTES, length))
            if not chunk:
                raise BrokenConnectionError("eof")
            digest.update(chunk)
            length -= len(chunk)
            self.outcome.bytes += len(chunk)
        plan = self._plan
        if digest.hexdigest() != (plan.long_sha256 if path == "/long" else plan.small_sha256):
            self.outcome.wrong_bytes = True


class Crowd:
    """Runs all connections of a plan, handles the commands, and emits the events."""

    def __init__(self, plan: Plan) -> None:
        self._dead: set[int] = set()
        self._connections = [
            Connection(plan, number, self._dead) for number in range(plan.connections)
        ]
        self._tasks: list[asyncio.Task[None]] = []
        self._stop = asyncio.Event()

    async def run(self) -> None:
        opens = asyncio.Semaphore(PARALLEL_OPENS)
        ready = [asyncio.Event() for _ in self._connections]
        self._tasks = [
            asyncio.create_task(connection.run(opens, event, self._stop))
            for connection, event in zip(self._connections, ready, strict=True)
        ]
        background = [
            asyncio.create_task(self._report()),
            asyncio.create_task(self._report_ready(ready)),
        ]
        commands = asyncio.create_task(self._handle_commands())
        await asyncio.gather(*self._tasks, commands)
        for task in background:
            task.cancel()
        outcomes = [asdict(connection.outcome) for connection in self._connections]
        emit({"event": "result", "connections": outcomes})

    async def _report_ready(self, ready: list[asyncio.Event]) -> None:
        for event in ready:
            await event.wait()
        emit({"event": "ready"})

    async def _report(self) -> None:
        while True:
            outcomes = [connection.outcome for connection in self._connections]
            emit(
                {
                    "event": "progress",
                    "broken": sum(outcome.broken is not None for outcome in outcomes),
                    "requests": sum(outcome.requests for outcome in outcomes),
                    "bytes": sum(outcome.bytes for outcome in outcomes),
                }
            )
            await asyncio.sleep(PROGRESS_S)

    async def _handle_commands(self) -> None:
        """Handles the commands from standard input. End of file counts as `finish`."""
        reader = asyncio.StreamReader()
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        while line := await reader.readline():
            command = json.loads(line)
            if command["do"] == "died":
                self._dead.add(command["host"])
            else:
                break
        self._stop.set()
        for connection, task in zip(self._connections, self._tasks, strict=True):
            if connection.outcome.owner in self._dead:
                task.cancel()


def emit(event: dict[str, object]) -> None:
    print(json.dumps(event), flush=True)


def main() -> None:
    """Reads the plan from the first argument and runs it."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m pyxdp_gossip.popbox.client PLAN")
    asyncio.run(Crowd(Plan(**json.loads(sys.argv[1]))).run())


if __name__ == "__main__":
    main()
