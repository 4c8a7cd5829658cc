# SPDX-License-Identifier: BSD-2-Clause
"""Holds many HTTP/3 connections open in one process, and reports their outcomes.

Run it as `python -m pyxdp_gossip.popbox.http3 PLAN`, where PLAN is a `Plan` in JSON. Commands and
events are lines of JSON, as in `popbox.client`:

* out `{"event": "ready", ...}`: Every connection has received its first response or is broken.
* in  `{"do": "rebind"}`: Move each connection to a new source port, as in a NAT rebinding.
* in  `{"do": "migrate"}`: Change both the source port and the connection id, as a phone does.
* in  `{"do": "finish"}`: Send one more request on each connection, report the result, and exit.
* out `{"event": "result", ...}`: The last line. Like "ready", it carries the fields of a `Report`.

A broken connection is not reopened.
"""

from __future__ import annotations

import json
import os
import random
import selectors
import socket
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict

from pyxdp_gossip.popbox.http3.connection import Connection, Response
from pyxdp_gossip.popbox.http3.crowd import Plan, Report

PARALLEL_OPENS = 8
READS_MAX = 64  # The most datagrams read from one socket before the other sockets are served.
# The value of IP_PMTUDISC_PROBE and IPV6_PMTUDISC_PROBE (linux/in.h). In this mode the kernel
# ignores the path MTU, so QUIC alone chooses the size of its datagrams.
PROBE = 3
TURN_S = 0.01
USED_PORTS: set[int] = set()


def open_socket(plan: Plan) -> socket.socket:
    """Returns a connected socket whose source port this process has not used.

    The POP would still have a session for a used port, and would forward this connection's packets
    to the host of the earlier connection.
    """
    is_six = ":" in plan.vip
    family = socket.AF_INET6 if is_six else socket.AF_INET
    level, option = (socket.IPPROTO_IPV6, 23) if is_six else (socket.IPPROTO_IP, 10)
    while True:
        made = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        made.setsockopt(level, option, PROBE)  # The option is IP(V6)_MTU_DISCOVER.
        if plan.first_port:
            made.bind(("", plan.first_port + len(USED_PORTS)))
        made.connect((plan.vip, plan.port))
        if (port := made.getsockname()[1]) not in USED_PORTS:
            USED_PORTS.add(port)
            return made
        made.close()


class Client:
    """Repeatedly sends a request on one connection, waits for the response, and pauses."""

    def __init__(self, plan: Plan, pick: random.Random, selector: selectors.BaseSelector) -> None:
        self._plan = plan
        self._random = pick
        self._selector = selector
        self._response: Response | None = None  # The response that is awaited.
        self._requested_at = self._next_request_at = 0.0
        self._completed_request_at = 0.0  # The start time of the last request that got a response.
        self.owner = 0
        self.broken = ""
        self.answers = 0
        self.worst = 0.0
        self._connection = Connection(
            self._open_socket(), plan.name, plan.datagram, plan.short_hello
        )
        self._send_request()

    def _open_socket(self) -> socket.socket:
        made = open_socket(self._plan)
        self._selector.register(made, selectors.EVENT_READ, self)
        return made

    def _close_socket(self) -> None:
        self._selector.unregister(self._connection.socket)
        self._connection.socket.close()

    def rebind(self, *, new_id: bool) -> None:
        """Moves the connection to a new source port, and sends a request if none is in flight."""
        if self.broken:
            return
        self._close_socket()
        if new_id:
            self._connection.quic.change_connection_id()
        self._connection.socket = self._open_socket()
        self._send_request()

    def _send_request(self) -> None:
        if self._response is None:
            self._requested_at = time.monotonic()
            self._response = self._connection.request(b"/small", bytes(self._plan.body))

    def _mark_broken(self, reason: str) -> None:
        if reason and not self.broken:
            self.broken = reason
            self._close_socket()

    def read(self) -> None:
        """Receives and handles the datagrams that are queued on the socket."""
        for _ in range(READS_MAX):
            if not (data := self._connection.read()):
                break
            self._connection.receive(data)
        self._connection.flush()
        if self._response is not None and self._response.is_complete:
            self._on_response(self._response.host)

    def _on_response(self, host: int) -> None:
        if self.owner not in (0, host):
            self._mark_broken("other host")
        now = time.monotonic()
        self.owner, self._response = host, None
        self.worst = max(self.worst, now - self._requested_at)
        self.answers += 1
        self._completed_request_at = self._requested_at
        self._next_request_at = now + self._plan.interval_s * self._random.uniform(0.5, 1.5)

    def has_settled(self, since: float) -> bool:
        """Returns whether the connection is broken, or has completed a request sent after `since`.

        If the result is False and no request is in flight, the method sends a request.
        """
        if self.broken or self._completed_request_at >= since:
            return True
        self._send_request()
        return False

    def turn(self, now: float) -> None:
        """Handles the timers that are due: QUIC's own, the stall timeout, and the next request."""
        self._mark_broken("refused" if self._connection.is_refused else self._connection.ended)
        if self.broken:
            return
        self._connection.handle_timer(now)
        if self._response is not None and now - self._requested_at > self._plan.stall_s:
            self._mark_broken("no answer")
        elif now >= self._next_request_at:
            self._send_request()


def report(connections: Sequence[Client]) -> Report:
    """Returns a summary of the connections, and resets their worst response times."""
    broken = Counter(connection.broken for connection in connections if connection.broken)
    worst = max(
        (connection.worst for connection in connections if not connection.broken), default=0.0
    )
    for connection in connections:
        connection.worst = 0.0
    return Report(
        connections=len(connections),
        broken=broken.total(),
        reasons=dict(broken),
        owners=dict(Counter(str(connection.owner or "none") for connection in connections)),
        broken_of=dict(
            Counter(
                str(connection.owner or "none") for connection in connections if connection.broken
            )
        ),
        answers=sum(connection.answers for connection in connections),
        worst_answer_s=round(worst, 3),
    )


class Crowd:
    """Runs all connections of a plan, and handles the commands."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._random = random.Random(plan.seed)
        self._selector = selectors.DefaultSelector()
        self._connections: list[Client] = []
        self._is_ready = False
        self._finish_at: float | None = None
        self._partial_line = b""

    def run(self) -> None:
        """Runs until the command `finish` has completed, or standard input is closed."""
        os.set_blocking(0, False)
        self._selector.register(0, selectors.EVENT_READ, None)
        while self._iterate():
            pass

    def _iterate(self) -> bool:
        self._open_next()
        keep_running = True
        for key, _ in self._selector.select(TURN_S):
            if key.data is None:
                keep_running = self._handle_commands()
            elif not key.data.broken:
                key.data.read()
        now = time.monotonic()
        for connection in self._connections:
            connection.turn(now)
        return keep_running and not self._has_finished()

    def _has_finished(self) -> bool:
        if (since := self._finish_at) is None:
            return False
        # has_settled() also sends the final request. A list is built so that it is called for every
        # connection at once, whereas `all` would stop a generator at the first False.
        settled = [connection.has_settled(since) for connection in self._connections]
        if not all(settled):
            return False
        self._emit("result")
        return True

    def _open_next(self) -> None:
        opening = sum(
            not (connection.owner or connection.broken) for connection in self._connections
        )
        if len(self._connections) < self._plan.connections:
            if opening < PARALLEL_OPENS:
                self._connections.append(Client(self._plan, self._random, self._selector))
        elif not opening and not self._is_ready:
            self._is_ready = True
            self._emit("ready")

    def _emit(self, event: str) -> None:
        print(json.dumps({"event": event, **asdict(report(self._connections))}), flush=True)

    def _handle_commands(self) -> bool:
        *lines, self._partial_line = (self._partial_line + (data := os.read(0, 65536))).split(b"\n")
        for line in lines:
            command = json.loads(line)["do"]
            if command == "finish":
                self._finish_at = time.monotonic()
                continue
            for connection in self._connections:
                connection.rebind(new_id=command == "migrate")
        return bool(data)


def main() -> None:
    """Reads the plan from the first argument and runs it."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m pyxdp_gossip.popbox.http3 PLAN")
    Crowd(Plan(**json.loads(sys.argv[1]))).run()


if __name__ == "__main__":
    main()
