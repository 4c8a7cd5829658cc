# SPDX-License-Identifier: BSD-2-Clause
"""Compares our gossip with conntrackd at replicating connection state to another host.

conntrackd runs in two namespaces that are joined by a veth pair. Our two hosts are joined by a
bridge. Each system gets all states at once and may take as long as it needs. The receiver has its
own core. The senders are not compared: conntrackd reads its states from the kernel, while our agent
gets prepared records.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from signal import SIGKILL
from typing import Final

from bench.gossip import conntrack_states
from bench.gossip.figures import Effort, Row
from bench.gossip.join import Member, bytes_sent
from bench.gossip.opener import NS_PER_MS
from bench.gossip.pop import TIMEOUT_S, pop_of, wait_until
from bench.harness import machine
from bench.harness.machine import interleaved_order
from bench.harness.world import World
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.popbox.processes import Process

MODES: Final = ("FTFW", "NOTRACK")
OURS: Final = "gossip"
SENDER, RECEIVER = "ct1", "ct2"
# Avoid a device name like `c1`, which conntrackd's configuration parser does not read as a name.
DEVICE: Final = "sync0"
ADDRESSES: Final = {SENDER: "10.11.0.1", RECEIVER: "10.11.0.2"}
MAX_STATES: Final = Path("/proc/sys/net/netfilter/nf_conntrack_max")
POLL_S: Final = 0.02
STALL_TIMEOUT_S: Final = 10.0  # After this long without progress, missing states count as lost.
READY_S: Final = 10.0
EXTERNAL: Final = re.compile(r"cache external:\s+current active connections:\s+(\d+)")
INTERNAL: Final = re.compile(r"cache internal:\s+current active connections:\s+(\d+)")
BOUND_BY: Final = (
    "{states} states enter at once. conntrackd's receiver handles one message a state, and ours "
    "one datagram for many. CPU time is the daemon's, by schedstat, or our agent's, by its cgroup. "
    "Full state: conntrackd's second daemon restarts and requests it (-n); ours is a third host "
    "that joins, from HELLO to synced. Both are polled every 20 ms."
)
CONFIGURATION: Final = """\
Sync {{
	Mode {mode} {{
{mode_lines}
	}}
	Multicast {{
		IPv4_address 225.0.0.50
		Group 3780
		IPv4_interface {address}
		Interface {device}
		SndSocketBuffer 33554432
		RcvSocketBuffer 134217728
		Checksum on
	}}
}}
General {{
	HashSize {buckets}
	HashLimit {limit}
	LogFile {folder}/{name}.daemon
	LockFile {folder}/{name}.lock
	UNIX {{
		Path {folder}/{name}.ctl
	}}
	NetlinkBufferSize 268435456
	NetlinkBufferSizeMaxGrowth 536870912
	NetlinkEventsReliable On
}}
"""


@dataclass(slots=True)
class Measured:
    """The samples of one system (our gossip, or one conntrackd mode), one per round."""

    bytes_per_state: list[float] = field(default_factory=list)
    receiver_us: list[float] = field(default_factory=list)
    resync_ms: list[float] = field(default_factory=list)
    lost: int = 0


def missing() -> str | None:
    """Returns the reason why conntrackd cannot be measured on this machine, or None."""
    if not shutil.which("conntrackd", path=f"{os.environ.get('PATH', '')}:/usr/sbin"):
        return "conntrackd is not installed: make bench-setup"
    if not MAX_STATES.exists():
        return "this kernel has no nf_conntrack"
    return conntrack_states.missing()


@contextmanager
def conntrack_capacity(states: int) -> Iterator[None]:
    """Temporarily raises `nf_conntrack_max`, which all namespaces share, to fit the states."""
    before = int(MAX_STATES.read_text())
    if before < 2 * states:
        MAX_STATES.write_text(str(2 * states))
    try:
        yield
    finally:
        if before < 2 * states:
            MAX_STATES.write_text(str(before))


class Daemon:
    """One conntrackd process in its network namespace."""

    def __init__(self, world: World, short: str, mode: str, states: int, cpu: int) -> None:
        self._world, self._short = world, short
        self.path = world.folder / f"{short}.conf"
        lines = f"\t\tResendQueueSize {2 * states}" if mode == "FTFW" else ""
        self.path.write_text(
            CONFIGURATION.format(
                mode=mode,
                mode_lines=lines,
                address=ADDRESSES[short],
                device=DEVICE,
                buckets=states,
                limit=4 * states,
                folder=world.folder,
                name=short,
            )
        )
        argv = ["conntrackd", "-C", str(self.path)]
        self._process: Process = world.start(short, short, argv, cpu, world.cgroup)
        self._process.wait_until(self._responds, "an answer", READY_S)

    def _responds(self) -> bool:
        try:
            return bool(self.query("-s"))
        except HostError:  # The client command fails until the daemon listens.
            return False

    def query(self, option: str) -> str:
        """Runs the conntrackd client with one option, and returns its output."""
        return self._world.exec(self._short, f"conntrackd -C {self.path} {option}")

    def cached_states(self, pattern: re.Pattern[str] = EXTERNAL) -> int:
        """Returns the number of states in the external or internal cache, as `pattern` selects."""
        found = pattern.search(self.query("-s"))
        if not found:
            raise RuntimeError("conntrackd's statistics are not as expected")
        return int(found[1])

    def cpu_us(self) -> float:
        """Returns the CPU time that the daemon's single thread has used."""
        schedstat = Path(f"/proc/{self._process.pid}/schedstat").read_text()
        return int(schedstat.split()[0]) / 1e3

    def kill(self) -> None:
        """Kills the daemon and removes its lock file and socket, which would block a restart."""
        self._process.stop(SIGKILL, TIMEOUT_S)
        for suffix in ("lock", "ctl"):
            self.path.with_suffix(f".{suffix}").unlink(missing_ok=True)


def wait_for_states(known: Callable[[], int], states: int) -> tuple[int, float]:
    """Polls until all states have arrived or progress stops.

    Returns:
        The number of states that arrived, and the time at which the last one was seen.
    """
    best, at = 0, time.monotonic()
    while best < states:
        found = known()
        if found > best:
            best, at = found, time.monotonic()
        elif time.monotonic() > at + STALL_TIMEOUT_S:
            break
        time.sleep(POLL_S)
    return best, at


@contextmanager
def linked_namespaces() -> Iterator[World]:
    """Creates two namespaces that are joined by a veth pair."""
    with World(SENDER, RECEIVER) as world:
        peer = f"peer name {DEVICE} netns {world.namespace(RECEIVER)}"
        world.ip(SENDER, f"link add {DEVICE} type veth {peer}")
        for short, address in ADDRESSES.items():
            world.ip(short, f"addr add {address}/24 dev {DEVICE}")
            world.ip(short, f"link set {DEVICE} up")
        yield world


def _received(world: World) -> int:
    """Returns the bytes that the receiver has received, including Ethernet headers."""
    shown = json.loads(world.exec(RECEIVER, f"ip -j -s link show {DEVICE}"))
    return int(shown[0]["stats64"]["rx"]["bytes"])


def theirs(mode: str, states: int, batches: list[bytes], result: Measured) -> None:
    """Measures one round of conntrackd."""
    cpus = sorted(os.sched_getaffinity(0))
    with linked_namespaces() as world:
        daemons = [
            Daemon(world, short, mode, states, cpu)
            for short, cpu in ((SENDER, cpus[0]), (RECEIVER, cpus[-1]))
        ]
        begun_us = daemons[1].cpu_us()
        with closing(world.call(SENDER, conntrack_states.open_socket)) as opened:
            before = _received(world)
            os.sched_setaffinity(0, {cpus[0]})
            try:
                conntrack_states.insert(opened, batches)
            finally:
                os.sched_setaffinity(0, set(cpus))
        known, _ = wait_for_states(daemons[1].cached_states, states)
        used_us = daemons[1].cpu_us() - begun_us
        size = _received(world) - before
        if not known or daemons[0].cached_states(INTERNAL) != states:
            raise RuntimeError(f"conntrackd ({mode}): {known} of {states} states came")
        _record_round(result, states, known, size, used_us)
        daemons[1].kill()
        again = Daemon(world, RECEIVER, mode, states, cpus[-1])
        begin = time.monotonic()
        again.query("-n")
        known, end = wait_for_states(again.cached_states, states)
        result.lost += states - known
        result.resync_ms.append((end - begin) * 1e3)


def ours(states: int, result: Measured) -> None:
    """Measures one round of our gossip, with two hosts and a third that joins them."""
    cpus = sorted(os.sched_getaffinity(0))
    with pop_of(3, running=0, sessions=2 * states) as pop:
        members = [Member(pop, host, 2 * states) for host in (1, 2)]
        for member in members:
            member.read_reply()
        pop.settle((1, 2))
        for host, cpu in ((1, cpus[0]), (2, cpus[-1])):
            pop.pin(host, cpu)
        members[0].request("prepare", states)
        begun_us, before = pop.cpu_us(2), bytes_sent(pop, 2)
        members[0].send("enter")
        known, _ = wait_for_states(lambda: int(members[1].request("size")), states)
        used_us = pop.cpu_us(2) - begun_us
        size = bytes_sent(pop, 2) - before
        members[0].read_reply()
        if not known:
            raise RuntimeError("no session came to be known")
        _record_round(result, states, known, size, used_us)
        third = Member(pop, 3, 2 * states)
        join_times = third.read_reply()
        wait_until("the third host knows all", lambda: third.request("size") == known, POLL_S)
        result.resync_ms.append((join_times["synced"] - join_times["begun"]) / NS_PER_MS)


def _record_round(result: Measured, states: int, known: int, size: int, used_us: float) -> None:
    result.lost += states - known
    result.bytes_per_state.append(size / known)
    result.receiver_us.append(used_us / known)


FIGURES: Final[tuple[tuple[str, str, str, Callable[[Measured], list[float]]], ...]] = (
    ("size", "bytes/state", "less than conntrackd", lambda cost: cost.bytes_per_state),
    ("receiver's CPU", "us per state", "less than conntrackd", lambda cost: cost.receiver_us),
    ("full state", "ms", "faster than conntrackd", lambda cost: cost.resync_ms),
)


def rows_of(results: dict[str, Measured], states: int, why: str | None) -> list[Row]:
    """Returns a row for each figure and conntrackd mode."""
    mine = results[OURS]
    rows: list[Row] = []
    for name, unit, target, samples in FIGURES:
        for mode in MODES:
            case = f"{name}, {mode}"
            made: Row = {"what": "conntrackd", "case": case, "unit": unit, "target": target}
            if why:
                made |= machine.alone(samples(mine))
                made |= {"peer": f"conntrackd {mode}", "theirs": None, "ratio": None, "note": why}
            else:
                peer = results[mode]
                made |= machine.paired(samples(mine), f"conntrackd {mode}", samples(peer))
                made |= {"lost": mine.lost, "theirs_lost": peer.lost}
            bound_by = BOUND_BY.format(states=states)
            rounds = len(samples(mine))
            rows.append({**made, "sessions": states, "rounds": rounds, "bound_by": bound_by})
    return rows


def conntrackd(effort: Effort, _seed: int) -> list[Row]:
    """Measures our gossip and both conntrackd modes in interleaved rounds."""
    states, why = effort.tracked, missing()
    results = {name: Measured() for name in (OURS, *MODES)}
    batches = [] if why else conntrack_states.prepared(states)
    for name in interleaved_order([OURS] if why else list(results), effort.repeats):
        if name == OURS:
            ours(states, results[name])
        else:
            with conntrack_capacity(states):
                theirs(name, states, batches, results[name])
    return rows_of(results, states, why)
