# SPDX-License-Identifier: BSD-2-Clause
"""Captures the next hop of each client's packets, to take chance out of the plays' comparison.

The router's hash decides whose packets go to a failed host, where no agent sees them. A change of
next hops resets many clients without agents, which then have other ports than with agents. So a
fault may stall a client in one play only; `waits.py` finds such stalls in this capture.

A connection with a zero window sends only window probes and their replies, many seconds apart. It
may send one to another host in one play, and none in the other. Its survival is therefore not
compared if, with agents, it sent an unprompted packet to another host than its owner.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from pyxdp_gossip.popbox import names
from tests.box.chaos.faults import Kind
from tests.box.chaos.schedule import HOSTS, Fault, History
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.situation import PAUSED, TO_SLOW_PROXY
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.clients import FIRST_PORT

FILE: Final = "hops.pcap"
FILTER: Final = f"tcp and (host {names.VIP4} or host {names.VIP6})"
LINE: Final = re.compile(
    r"^([\d.]+) (\S+) > (\S+), .*? \S+\.(\d+) > \S+\.(\d+): Flags \[(\S+)\]", re.MULTILINE
)
ZERO_WINDOW: Final = (PAUSED.name, TO_SLOW_PROXY.name)


class Outage(NamedTuple):
    """A fault as it was played, with monotonic times."""

    kind: Kind
    host: int
    began: float
    ended: float


class Packet(NamedTuple):
    """A packet between a client's port and a host.

    Attributes:
        is_lost: Whether a fault dropped it, at the failed host or on the way back to the client.
        flags: The TCP flags as tcpdump prints them, such as "S." for a SYN-ACK.
    """

    at: float
    port: int
    host: int
    is_from_client: bool
    is_lost: bool = False
    flags: str = "."


class Capture:
    """Captures the clients' packets of one play. `start` and `read` are actions.

    Attributes:
        packets, outages: The result, with monotonic times.
    """

    def __init__(self, faults: Sequence[Fault], history: History) -> None:
        self._faults = faults
        self._history = history
        self.packets: list[Packet] = []
        self.outages: list[Outage] = []

    def start(self, stage: Stage) -> None:
        output = ["-Z", "root", "-U", "-s", "100", "-w", str(stage.box.folder / FILE)]
        process = stage.box.start_on_router(
            "hops", ["tcpdump", "-i", names.BRIDGE, *output, FILTER]
        )
        process.wait_until(lambda: "listening on" in process.log.read_text(), "capturing")

    def read(self, stage: Stage) -> None:
        # The capture still runs, so its last record may be incomplete, which tcpdump reports.
        argv = ["tcpdump", "-Z", "root", "-en", "-tt", "-r", str(stage.box.folder / FILE)]
        text = subprocess.run(argv, capture_output=True, text=True).stdout
        offset = time.time() - time.monotonic()
        begun, ended = self._history.begun, self._history.ended
        self.outages = [
            Outage(fault.kind, fault.host, begun[number] - offset, ended[number] - offset)
            for fault in self._faults
            if (number := fault.number) in ended
        ]
        self.packets = list(parse(text, self.outages, offset))


def parse(text: str, outages: Sequence[Outage], offset: float = 0.0) -> Iterator[Packet]:
    """Yields the packets in the output of tcpdump, whose clock is `offset` ahead.

    A client's resets are left out, because they answer a connection that has already ended.
    """
    hosts = {names.host_address(host).mac: host for host in range(1, HOSTS + 1)}
    for stamp, source, target, source_port, target_port, flags in LINE.findall(text):
        at = float(stamp) - offset
        now = [outage for outage in outages if outage.began <= at <= outage.ended]
        if source == names.ROUTER_MAC and (host := hosts.get(target)) and "R" not in flags:
            is_lost = any(each.kind.drops_clients and each.host == host for each in now)
            yield Packet(at, int(source_port), host, True, is_lost, flags)
        elif target == names.ROUTER_MAC and (host := hosts.get(source)):
            is_lost = any(each.kind.drops_replies for each in now)
            yield Packet(at, int(target_port), host, False, is_lost, flags)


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
                if not (packet.is_lost or "R" in packet.flags) and packet.at <= after.resets[0][1]
            )
            if next(foreign, False):
                outcomes[number] = replace(outcomes[number], broken=1)
    return replace(without, outcomes=outcomes)
