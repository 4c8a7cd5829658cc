# SPDX-License-Identifier: BSD-2-Clause
"""Measures failure detection time, live hosts wrongly declared dead, and idle CPU cost."""

from __future__ import annotations

import fcntl
import re
import signal
import socket
import statistics
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from os import sched_getaffinity
from typing import Final

from bench.gossip.crowd import FIRST, LISTENER
from bench.gossip.figures import Effort, Row, percentiles, row
from bench.gossip.pop import GossipPop, pop_of, wait_until
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import call_inside
from pyxdp_gossip.popbox.processes import python_command

SIOCGIFFLAGS, SIOCSIFFLAGS = 0x8913, 0x8914
IFF_UP: Final = 1
IFREQ: Final = struct.Struct("=16sH14x")
POLL_S: Final = 0.001
SETTLE_S: Final = 2.0  # The pause after a join, during which the extra gossip traffic ends.
DIED: Final = re.compile(r"state[^\w]+dead")
# This busy loop exits when its parent does, even if the parent is killed.
BUSY: Final = """
import os
parent = os.getppid()
while os.getppid() == parent:
    for _ in range(1_000_000):
        pass
"""
US_PER_S: Final = 1e6
HOW_IDLE: Final = (
    "idle: CPU time by the cgroup of one agent; the other hosts are one process, which says what "
    "their agents would (bench/gossip/crowd.py). us_a_peer: what each adds in a second."
)


def set_link(up: bool) -> None:
    """Sets eth0 up or down in the calling thread's namespace, without starting a process."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        reply = fcntl.ioctl(any_socket, SIOCGIFFLAGS, IFREQ.pack(b"eth0", 0))
        flags = IFREQ.unpack(reply)[1]
        flags = flags | IFF_UP if up else flags & ~IFF_UP
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, IFREQ.pack(b"eth0", flags))


# ---- death ----


def kill(pop: GossipPop, victim: int) -> float:
    """Kills a host, and returns the milliseconds until all other hosts invalidate its sessions.

    The host is restarted before the function returns.
    """
    space = pop.box.host_namespace(victim)
    others = [host for host in pop.box.host_ids if host != victim]
    checks = [pop.view(host).owners.is_active for host in others]
    begin = time.monotonic()
    call_inside(space, set_link, False)
    pop.box.kill_agent(victim)
    wait_until("all say dead", lambda: not any(active(victim) for active in checks), POLL_S)
    taken_ms = (time.monotonic() - begin) * 1e3
    call_inside(space, set_link, True)
    pop.start([victim])
    pop.settle(pop.box.host_ids)
    return taken_ms


def death(effort: Effort, _seed: int) -> list[Row]:
    """Kills one host after another, and then checks that no live host is declared dead."""
    with pop_of(effort.hosts) as pop:
        times = []
        for number in range(effort.deaths):
            time.sleep(SETTLE_S)
            times.append(kill(pop, pop.box.host_ids[number % effort.hosts]))
            sys.stderr.write(f"gossip: death {number + 1} of {effort.deaths}: {times[-1]:.0f} ms\n")
        found = row(
            what="death",
            value=statistics.median(times),
            unit="ms",
            target="median <= 1100 ms, p99 <= 1400 ms",
            **percentiles(times, 1),
            tries=effort.deaths,
            hosts=effort.hosts,
        )
        return [found, false_deaths(pop, effort)]


def deaths_logged(pop: GossipPop) -> int:
    """Returns how often the agents have logged that another host is dead."""
    logs = (pop.box.agent(host).log.read_text(errors="replace") for host in pop.box.host_ids)
    return sum(len(DIED.findall(log)) for log in logs)


@contextmanager
def busy_cores() -> Iterator[None]:
    """Runs a busy loop on each core."""
    running = []
    try:
        for cpu in sorted(sched_getaffinity(0)):
            running.append(
                subprocess.Popen(["taskset", "-c", str(cpu), sys.executable, "-c", BUSY])
            )
        yield
    finally:
        for process in running:
            process.kill()
            process.wait()


def log_and_sleep(what: str, seconds: float) -> None:
    """Prints a progress line and sleeps."""
    sys.stderr.write(f"gossip: {what}, {seconds:g} s\n")
    time.sleep(seconds)


def false_deaths(pop: GossipPop, effort: Effort) -> Row:
    """Counts the deaths logged while all cores are busy and one agent is temporarily stopped.

    No host dies during this test, so every logged death is false.
    """
    before = deaths_logged(pop)
    if not before:
        raise RuntimeError("the hosts that died are in no log: false deaths would not show")
    stopped_s = min(effort.stopped_s, effort.loaded_s)
    agent = pop.box.agent(pop.box.host_ids[-1])
    with busy_cores():
        log_and_sleep("cores are loaded", effort.loaded_s - stopped_s)
        loaded = deaths_logged(pop) - before
        agent.signal(signal.SIGSTOP)
        log_and_sleep("one agent is stopped", stopped_s)
        agent.signal(signal.SIGCONT)
        log_and_sleep("it goes on", min(SETTLE_S, stopped_s))
    logged = deaths_logged(pop) - before
    return row(
        what="death",
        value=logged,
        unit="false deaths",
        target="0",
        case="loaded cores, one agent stopped",
        before_stop=loaded,
        minutes=round(effort.loaded_s / 60, 2),
        stopped_s=stopped_s,
        hosts=effort.hosts,
    )


# ---- idle cost ----


def idle_cpu_us(hosts: int, seconds: float) -> float:
    """Returns the CPU microseconds per second that an idle agent uses among `hosts` hosts."""
    with pop_of(2, running=0) as pop:
        space = pop.box.host_namespace(FIRST)
        further = (names.host_address(host).ipv4 for host in range(FIRST + 1, hosts + 1))
        lines = "".join(f"addr add {address}/24 dev eth0\n" for address in further)
        pop.box.run_in(space, ["ip", "-batch", "-"], lines)
        agent = pop.box.agent(LISTENER)
        agent.configure(pop.settings)
        argv = python_command("bench.gossip.crowd", str(agent.config), str(hosts))
        pop.box.start_on_host(FIRST, "crowd", argv)
        pop.start([LISTENER])
        is_active = pop.view(LISTENER).owners.is_active
        wait_until("all are known", lambda: all(map(is_active, range(FIRST, hosts + 1))))
        time.sleep(SETTLE_S)
        before, begin = pop.cpu_us(LISTENER), time.monotonic()
        log_and_sleep(f"an agent at rest among {hosts} hosts", seconds)
        return (pop.cpu_us(LISTENER) - before) / (time.monotonic() - begin)


def idle(effort: Effort, _seed: int) -> list[Row]:
    """Measures the percentage of a core that an idle agent uses, in a small and a large POP."""
    few, many = effort.idle_hosts
    low, high = (idle_cpu_us(hosts, effort.idle_s) for hosts in (few, many))
    percent = 100 / US_PER_S
    return [
        row(
            what="idle",
            value=high * percent,
            unit="% of a core",
            target="<= 1 % among 100 hosts",
            hosts=many,
            few_hosts=few,
            few_percent=round(low * percent, 3),
            us_a_peer=round((high - low) / (many - few), 1),
            how=HOW_IDLE,
        )
    ]
