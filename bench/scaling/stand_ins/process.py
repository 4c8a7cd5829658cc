# SPDX-License-Identifier: BSD-2-Clause
"""Schedules all stand-ins in one thread, and executes the benchmark's commands.

Run `python -m bench.scaling.stand_ins.process CONFIG LAST SESSIONS` with the measured agent's
configuration. Each line of input is a JSON array with a command and its arguments, and is answered
by a line with the `Totals`.
"""

from __future__ import annotations

import gc
import json
import selectors
import socket
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.scaling.stand_ins import FIRST, MEASURED
from bench.scaling.stand_ins.host import Datagram, StandIn, bound_socket, receive_all
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.paths import path_mtu
from pyxdp_gossip.popbox import names
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S


class Totals(NamedTuple):
    """Sums over all stand-ins, since their start.

    Attributes:
        lacking: The stand-ins that lack the measured agent's snapshot now.
        found_down: How often a stand-in found the measured agent silent or dead.
        stalls: How often a stand-in ran so late that it extended its timeouts.
    """

    lacking: int
    found_down: int
    stalls: int
    opened: int


class StandIns:
    """The hosts from `FIRST` to `last`."""

    def __init__(self, config: Config, last: int, sessions: int) -> None:
        self._running = {host: StandIn(host, config, sessions) for host in range(FIRST, last + 1)}
        self._all = list(self._running.values())
        self._death_ns = config.gossip.timing.death_ms * NS_PER_MS
        self._accused: Sequence[int] = ()
        self._accuse_at = 0
        self._selector = selectors.DefaultSelector()
        self._selector.register(sys.stdin, selectors.EVENT_READ, self._on_command)
        for stand_in in self._all:
            self._watch(stand_in.gossip, stand_in.on_gossip)
            self._watch(stand_in.tunnel, stand_in.on_tunnel)
        group = str(config.gossip.group)
        sock = bound_socket(group, config.gossip.port)
        membership = socket.inet_aton(group) + socket.inet_aton(names.host_address(FIRST).ipv4)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        self._watch(sock, self._on_multicast)

    def run_once(self) -> None:
        """Waits for input or a timer, and runs each stand-in that is due."""
        due_at = min(stand_in.due_at for stand_in in self._running.values())
        self._poll((due_at - time.monotonic_ns()) / NS_PER_S)
        if self._accused and time.monotonic_ns() >= self._accuse_at:
            for stand_in in self._running.values():
                stand_in.core.accuse(self._accused)
                stand_in.due_at = 0
            self._accused = ()
        for stand_in in list(self._running.values()):
            if stand_in.due_at <= time.monotonic_ns():
                self._poll(0)  # Neither a probe nor a heartbeat may wait for a whole round.
                stand_in.run(time.monotonic_ns())

    def _watch(self, sock: socket.socket, handle: Callable[[list[Datagram]], None]) -> None:
        self._selector.register(sock, selectors.EVENT_READ, lambda: handle(receive_all(sock)))

    def _poll(self, timeout_s: float) -> None:
        for key, _ in self._selector.select(timeout_s):
            key.data()

    def _on_multicast(self, received: list[Datagram]) -> None:
        for stand_in in self._running.values():
            stand_in.on_gossip(received)

    def _on_command(self) -> None:
        match json.loads(sys.stdin.readline() or '["exit"]'):
            case ["open", opens_per_s]:
                for stand_in in self._running.values():
                    stand_in.set_open_rate(opens_per_s)
            case ["power off", *hosts]:
                self._power_off(hosts)
            case ["exit"]:
                sys.exit()
            case command if command != ["count"]:
                sys.exit(f"unknown command: {command}")
        print(json.dumps(self._totals()), flush=True)

    def _power_off(self, hosts: Sequence[int]) -> None:
        """Stops these hosts. Their sockets stay open, because a closed port would send ICMP."""
        for stand_in in map(self._running.pop, hosts):
            self._selector.unregister(stand_in.gossip)
            self._selector.unregister(stand_in.tunnel)
        self._accused, self._accuse_at = hosts, time.monotonic_ns() + self._death_ns

    def _totals(self) -> Totals:
        down = MemberState.SILENT, MemberState.DEAD
        return Totals(
            lacking=sum(not host.core.has_snapshot_of(MEASURED) for host in self._all),
            found_down=sum(host.peer_states[state] for host in self._all for state in down),
            stalls=sum(host.core.counters.stalls for host in self._all),
            opened=sum(host.sessions.opened for host in self._all),
        )


def main() -> None:
    """Runs the stand-ins until the input ends."""
    config, last, sessions = Config.load(Path(sys.argv[1])), int(sys.argv[2]), int(sys.argv[3])
    # A core derives this interval from the number of its peers, and expects the same of them.
    path_mtu.INTERVAL_NS = max(path_mtu.INTERVAL_NS, path_mtu.INTERVAL_PER_HOST_NS * (last - 1))
    stand_ins = StandIns(config, last, sessions)
    gc.freeze()  # A collection of all cores' objects would stall every stand-in.
    while True:
        stand_ins.run_once()


if __name__ == "__main__":
    main()
