# SPDX-License-Identifier: BSD-2-Clause
"""Counts the timely, late and lost answers of UDP servers, at up to twice their capacity.

The clients of `udp_clients.py` wait for their replies, so they never overload a server. These send
at a fixed rate from another core. The first two bytes of a request, which are its id in DNS, hold
the millisecond in which it was sent.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import cycle, islice, product
from typing import Any, Final

from bench.harness.machine import alone, interleaved_order
from bench.harness.world import World
from bench.library.udp_clients import ETHERNET, FIRST_REMOTE, HEADERS_LEN, QUERY, frame_of
from bench.library.udp_echo import ORDINARY, SHORT, TRANSPORTS
from bench.library.udp_echo_server import NGINX, PORT, PROXY
from bench.library.udp_host import Host, on_separate_cores, serving
from bench.veth.link import HOST, SENDER

LOAD_PERCENTS: Final = 50, 80, 110, 150, 200
WINDOW_S: Final = 1.25  # The window and its warm-up each last one lease.
ROUNDS: Final = 5  # Each round measures one window of every point.
DEADLINE_MS: Final = 1000  # Many DNS and RADIUS clients retransmit after a second or more.
QUIET_S: Final = 0.2  # A server that is silent for this long has emptied its queue.
CLIENTS: Final = 500
BURST: Final = 64  # A veth's ring holds 256 frames.
FIRST_RATE_PPS: Final = 2000  # The search for the capacity begins here.
SOURCE_PORT, STAMP = slice(34, 36), slice(HEADERS_LEN, HEADERS_LEN + 2)
NO_CHECKSUM: Final = bytes(2)


@dataclass(frozen=True, slots=True)
class Pair:
    """Our server and its peer, which get the same requests."""

    name: str
    servers: tuple[str, str]
    application: str
    payload: bytes
    has_node: bool


PAIRS: Final = (
    Pair("dnslib server under load", (TRANSPORTS[1], ORDINARY), "dns", QUERY, has_node=False),
    Pair("UDP proxy under load", (PROXY, NGINX), "echo", SHORT, has_node=True),
)


class Step:
    """Offers one rate, and counts the requests that follow the warm-up, and their answers."""

    def __init__(self, host: Host, payload: bytes, rate_pps: float, window_s: float) -> None:
        self.sent = 0
        self.served = 0  # The answers that arrive during the window, to any request.
        self.delays_ms: list[int] = []
        self._host, self._from_ms = host, int(1000 * window_s)
        frames = (frame_of(FIRST_REMOTE + number, payload) for number in range(CLIENTS))
        heads = cycle([frame[: HEADERS_LEN - 2] + NO_CHECKSUM for frame in frames])
        self._begin, total = time.monotonic(), 0
        while (now_ms := self._now_ms()) < 2 * self._from_ms:
            tail = now_ms.to_bytes(2) + payload[2:]
            due = min(BURST, int(rate_pps * now_ms / 1000) - total)
            count = host.wire.send([head + tail for head in islice(heads, due)])
            total += count
            self.sent += count if now_ms >= self._from_ms else 0
            while self._receive(0) == BURST:
                pass
        while self._receive(QUIET_S):
            pass

    def _now_ms(self) -> int:
        return int(1000 * (time.monotonic() - self._begin))

    def _receive(self, timeout_s: float) -> int:
        """Counts the answers in a burst, and echoes the rest as a proxy's backend."""
        frames = list(map(bytes, islice(self._host.sockets.packets(timeout_s), 1)))
        frames += map(bytes, islice(self._host.sockets.packets(0), BURST - 1))
        echoes, port, now_ms = [], PORT.to_bytes(2), self._now_ms()
        for f in frames:
            if f[SOURCE_PORT] != port:
                swapped = f[14:26], f[30:34], f[26:30], f[36:38], f[34:36], f[38:40]
                echoes.append(b"".join((ETHERNET, *swapped, NO_CHECKSUM, f[HEADERS_LEN:])))
                continue
            self.served += self._from_ms <= now_ms < 2 * self._from_ms
            if (sent_ms := int.from_bytes(f[STAMP])) >= self._from_ms:
                self.delays_ms.append(now_ms - sent_ms)
        self._host.wire.send(echoes)
        return len(frames)


def capacity_of(host: Host, payload: bytes, window_s: float) -> float:
    """Doubles the rate until the answers fall far behind, and returns their highest rate."""
    rate_pps, best_pps = FIRST_RATE_PPS, 0.0
    while True:
        with on_separate_cores(host):
            step = Step(host, payload, rate_pps, window_s)
        best_pps = max(best_pps, step.served / window_s)
        if best_pps < 0.7 * rate_pps:
            return best_pps
        rate_pps *= 2


def figures_of(host: Host, payload: bytes, rate_pps: float, window_s: float) -> dict[str, Any]:
    """Measures one window. The offered rate is the one that the clients have reached."""
    with on_separate_cores(host):
        step = Step(host, payload, rate_pps, window_s)
    in_time = sum(delay_ms <= DEADLINE_MS for delay_ms in step.delays_ms)
    return {
        "value": round(in_time / window_s),
        "offered_pps": round(step.sent / window_s),
        "sent": step.sent,
        "late": len(step.delays_ms) - in_time,
        "lost": step.sent - len(step.delays_ms),
        "median_ms": statistics.median_low(step.delays_ms) if step.delays_ms else None,
    }


def medians_of(windows: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Returns the median of each figure, and the spread of the answers in time."""
    point = alone([window["value"] for window in windows])
    for key in windows[0]:
        known = [window[key] for window in windows if window[key] is not None]
        point[key] = statistics.median_low(known) if known else None
    return {"unit": "answers in time per second", **point, "rounds": len(windows)}


def run(
    window_s: float = WINDOW_S,
    percents: Sequence[int] = LOAD_PERCENTS,
    pairs: Sequence[Pair] = PAIRS,
    rounds: int = ROUNDS,
) -> list[dict[str, Any]]:
    """Returns a row for each server and load. 100 % is the capacity of a pair's faster server."""
    rows = []
    for pair in pairs:
        with World(SENDER, HOST) as world, ExitStack() as stack:
            hosts = {
                name: stack.enter_context(
                    serving(world, number, pair.application, name, 1, has_node=pair.has_node)
                )
                for number, name in enumerate(pair.servers)
            }
            capacity = max(capacity_of(host, pair.payload, window_s / 3) for host in hosts.values())
            points: dict[tuple[int, str], list[dict[str, Any]]] = {
                point: [] for point in product(percents, hosts)
            }
            for percent, name in interleaved_order(list(points), rounds):
                window = figures_of(hosts[name], pair.payload, capacity * percent / 100, window_s)
                points[percent, name].append(window)
        rows += [
            {"what": pair.name, "case": name, "load_percent": percent} | medians_of(windows)
            for (percent, name), windows in points.items()
        ]
    return rows
