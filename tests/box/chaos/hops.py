# SPDX-License-Identifier: BSD-2-Clause
"""Captures the next hop of each client's packets, to take chance out of the plays' comparison.

* The router's hash decides whose packets go to a failed host, where no agent sees them. A change of
  next hops resets many clients without agents, which then have other ports than with agents. So a
  fault may stall eight clients of a group in one play, and seven in the other.
* A connection with a zero window sends only window probes and their replies, many seconds apart. It
  may send one to another host in one play, and none in the other.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from pyxdp_gossip.popbox import names
from tests.box.chaos.schedule import HOSTS, Fault, History
from tests.box.situations.runner.judge import delays
from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play
from tests.box.situations.runner.situation import PAUSED, TO_SLOW_PROXY
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.clients import FIRST_PORT

FILE: Final = "hops.pcap"
# Resets are left out, because they answer the segments of a connection that has already ended.
FILTER: Final = (
    f"(host {names.VIP4} and tcp[13] & 4 == 0) or "
    f"(host {names.VIP6} and ip6[6] == 6 and ip6[53] & 4 == 0)"
)
LINE: Final = re.compile(r"^([\d.]+) (\S+) > (\S+), .* \S+\.(\d+) > \S+\.(\d+): ", re.MULTILINE)
ZERO_WINDOW: Final = (PAUSED.name, TO_SLOW_PROXY.name)


class Packet(NamedTuple):
    """A packet between a client's port and a host. It is lost if that host had failed."""

    at: float
    port: int
    host: int
    is_from_client: bool
    is_lost: bool = False


class Stall(NamedTuple):
    """The time from a port's first packet to a failed host until its next to a working one."""

    port: int
    began: float
    ended: float


class Capture:
    """Captures the clients' packets of one play. `start` and `read` are actions.

    Attributes:
        packets: The result, with monotonic times.
    """

    def __init__(self, faults: Sequence[Fault], history: History) -> None:
        self._faults = faults
        self._history = history
        self.packets: list[Packet] = []

    def start(self, stage: Stage) -> None:
        output = ["-Z", "root", "-U", "-s", "100", "-w", str(stage.box.folder / FILE)]
        process = stage.box.start_on_router(
            "hops", ["tcpdump", "-i", names.BRIDGE, *output, FILTER]
        )
        process.wait_until(lambda: "listening on" in process.log.read_text(), "capturing")

    def read(self, stage: Stage) -> None:
        # The capture still runs, so its last record may be incomplete, which tcpdump reports.
        argv = ["tcpdump", "-Z", "root", "-enq", "-tt", "-r", str(stage.box.folder / FILE)]
        text = subprocess.run(argv, capture_output=True, text=True).stdout
        offset = time.time() - time.monotonic()
        packets = parse(text, self._faults, self._history)
        self.packets = [packet._replace(at=packet.at - offset) for packet in packets]


def parse(text: str, faults: Iterable[Fault], history: History) -> Iterator[Packet]:
    """Yields the packets in the output of tcpdump."""
    hosts = {names.host_address(host).mac: host for host in range(1, HOSTS + 1)}
    outages = [
        (fault.host, history.begun[fault.number], history.ended[fault.number])
        for fault in faults
        if fault.kind.drops_clients and fault.number in history.ended
    ]
    for stamp, source, target, source_port, target_port in LINE.findall(text):
        at = float(stamp)
        if source == names.ROUTER_MAC and (host := hosts.get(target)):
            is_lost = any(host == down and begun <= at <= ended for down, begun, ended in outages)
            yield Packet(at, int(source_port), host, True, is_lost)
        elif target == names.ROUTER_MAC and (host := hosts.get(source)):
            yield Packet(at, int(target_port), host, False)


def find_stalls(packets: Iterable[Packet]) -> list[Stall]:
    """Returns the stalls that have ended."""
    since: dict[int, float] = {}
    stalls = []
    for packet in packets:
        if packet.is_lost:
            since.setdefault(packet.port, packet.at)
        elif packet.is_from_client and packet.port in since:
            stalls.append(Stall(packet.port, since.pop(packet.port), packet.at))
    return stalls


def without_lucky_survivors(without: Play, played: Play, packets: Sequence[Packet]) -> Play:
    """Returns the play without agents, as it would have been with the other play's window probes.

    A connection counts as broken there if, with agents, it was reset and had sent a packet to a
    host other than its owner. Without agents, that host would have reset it at once. A packet does
    not count if such a host has prompted it. `verdict.py` still judges the reset itself.
    """
    outcomes = list(without.outcomes)
    for number, after in enumerate(played.outcomes):
        if after.group in ZERO_WINDOW and after.owner and after.resets and not after.gave_up:
            foreign = (
                packet.is_from_client
                for packet in packets
                if packet.port == FIRST_PORT + number and packet.host != after.owner
                if not packet.is_lost and packet.at <= after.resets[0][1]
            )
            if next(foreign, False):
                outcomes[number] = replace(outcomes[number], broken=1)
    return replace(without, outcomes=outcomes)


def late_groups(
    without: Play, without_stalls: Sequence[Stall], played: Play, stalls: Sequence[Stall]
) -> list[str]:
    """Describes the groups that are still late once the stalls are subtracted in both plays."""
    still_late = delays(_subtract(without, without_stalls), _subtract(played, stalls))
    return [text for group, text in delays(without, played).items() if group in still_late]


def _subtract(play: Play, stalls: Sequence[Stall]) -> Play:
    total = len(play.outcomes)
    outcomes = [
        _shorten(outcome, [each for each in stalls if (each.port - FIRST_PORT) % total == number])
        for number, outcome in enumerate(play.outcomes)
    ]
    return replace(play, outcomes=outcomes)


def _shorten(outcome: Outcome, stalls: Sequence[Stall]) -> Outcome:
    """Subtracts a client's stalls from its waits, except from one in which it gave up."""

    def rest(began: float, wait_s: float) -> float:
        overlaps = (min(each.ended, began + wait_s) - max(each.began, began) for each in stalls)
        return wait_s if wait_s >= LIMIT_S else wait_s - sum(max(0.0, each) for each in overlaps)

    waits = [
        (port, began, rest(began, notified_s), rest(began, served_s))
        for port, began, notified_s, served_s in outcome.long_waits
    ]
    if waits == [tuple(wait) for wait in outcome.long_waits]:
        return outcome
    notified_s, served_s = max(wait[2] for wait in waits), max(wait[3] for wait in waits)
    return replace(outcome, notified_s=notified_s, served_s=served_s, long_waits=[])
