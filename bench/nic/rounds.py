# SPDX-License-Identifier: BSD-2-Clause
"""Runs the forwarders in turn on one port, while the other port sends strays and counts them.

A port has room for only one forwarder, so each turn starts one, checks it, measures and stops it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from rich.progress import track

from bench.harness import programs
from bench.harness.machine import interleaved_order
from bench.harness.threads import cpu_ns_of
from bench.harness.world import World, inside
from bench.nic import checks, ports, threads
from bench.nic.interrupts import pause, wait_until
from bench.veth import forwarders, standalone
from bench.veth.forwarders import Forwarder, Running, Setting
from bench.veth.link import (
    DRAIN_S,
    HOST,
    HOST_ADDRESS,
    PEER_ADDRESS,
    SENDER,
    VIP,
    Counts,
    Ends,
    Link,
)
from bench.veth.rounds import PACED_SHARE
from bench.veth.sender import XSK, send_method
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.runtime.xsk_control import XskControl
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.encapsulation import ETH_LEN, overhead
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf, links
from pyxdp_gossip.linux.drivers.native_xdp import would_crash

SINK: Final = "bench_sink_load"
GUE_LEN: Final = ETH_LEN + overhead("gue", 4)
OURS: Final = {
    "ours-zero-copy": {"plane": "xsk", "mode": "zero-copy"},
    "ours-copy": {"plane": "xsk", "mode": "native"},
    "ours-xdp": {"plane": "xdp", "mode": "native"},
}
REFLECTOR: Final = "reflector"
TESTPMD, PLAIN_LOOP = "testpmd", "xdpsock-like"
ADDRESSES: Final = (PEER_ADDRESS, HOST_ADDRESS)
# The load during the check of the host's own TCP traffic, as a share of the forwarder's rate. It is
# low, because each lost segment would delay the check by a retransmission timeout.
OWN_TCP_SHARE: Final = 0.1
OWN_CPUS_FROM: Final = 4  # With this many CPUs, each port's NAPI thread has its own.
WIRE_OVERHEAD: Final = 24  # The bytes of a frame's preamble, checksum and interframe gap.


@dataclass(frozen=True, slots=True)
class Effort:
    """The size and duration of the measurement.

    Attributes:
        window_s: The duration of a turn's full load, and also of its paced load.
        timeout_s: The longest wait for a link or a forwarder. A copper link takes seconds to
            negotiate, and a switch with spanning tree blocks a port for 30 seconds.
    """

    rounds: int = 7
    window_s: float = 1.0
    sessions: int = 1 << 20
    timeout_s: float = 60.0


@dataclass(slots=True)
class Measured:
    """The results of one forwarder. Each list has one sample per round.

    Attributes:
        returned, offered: The rates under full load, in thousands of frames a second.
        cpu_ns: The CPU time of the forwarder and its port's NAPI threads, per returned frame.
        frames, looped: The frames that returned under full load, and those given to our loop.
        paced_sent, paced_returned: The frames of the paced load.
        mode: The mode of the socket, or else of the XDP program, as the kernel reports it.
        sender: The sending method.
        link_kpps: The highest rate of returned frames that the link carries, if that is known.
        missing: The reason why the forwarder cannot run on this port.
        failure: The check that the forwarder has failed.
    """

    returned: list[float] = field(default_factory=list)
    offered: list[float] = field(default_factory=list)
    cpu_ns: list[float] = field(default_factory=list)
    frames: int = 0
    looped: int = 0
    paced_sent: int = 0
    paced_returned: int = 0
    mode: str | None = None
    sender: str | None = None
    link_kpps: float | None = None
    has_own_tcp: bool = False
    missing: str | None = None
    failure: str | None = None


@contextmanager
def _attached(plane: Dataplane, extra: dict[str, str], setting: Setting) -> Iterator[Running]:
    """Attaches the loaded data path with other settings, which saves loading it for each turn."""
    config = plane.settings.config
    dataplane = replace(config.dataplane, cpus=(setting.cpu,), **extra)  # type: ignore[arg-type]
    gossip = replace(config.gossip, members=())  # The XDP program is measured without loops.
    settings = replace(plane.settings, config=replace(config, dataplane=dataplane, gossip=gossip))
    plane.xsk = XskControl(
        settings, plane.maps, plane.uplinks, plane.attachments, plane.program_config
    )
    with ExitStack() as stack:
        stack.callback(setting.world.call, HOST, plane.attachments.detach)
        stack.callback(plane.xsk.close)
        setting.world.call(HOST, plane.attach_packets)
        yield Running(looped=lambda: plane.reports.statistics()["handed_over"])


def _reflector(setting: Setting) -> AbstractContextManager[Running]:
    argv = [sys.executable, "-m", "bench.nic.reflector", setting.ends.host_device]
    return forwarders.in_process(setting, REFLECTOR, argv)


def _testpmd(setting: Setting) -> AbstractContextManager[Running]:
    """Runs testpmd without busy polling, like the other forwarders.

    A busy-polling socket runs only the RX queue's NAPI instance, and does not wake the driver
    (xsk_no_wakeup() in net/xdp/xsk.c). If TX has its own, as in virtio-net, nothing is sent.

    The buffers are larger than the default, which igb would round down to 1024 bytes.
    """
    return forwarders.run_testpmd(setting, ",busy_budget=0", "--mbuf-size=2560")


def candidates(plane: Dataplane) -> list[Forwarder]:
    """Returns the forwarders. The plain C loop replaces testpmd where that is not installed."""
    ours = [
        Forwarder(name, SINK, partial(_attached, plane, extra), outer_len=GUE_LEN)
        for name, extra in OURS.items()
    ]
    peer = (
        Forwarder(PLAIN_LOOP, SINK, forwarders.xdpsock_like, outer_len=ETH_LEN)
        if forwarders.no_testpmd()
        else Forwarder(TESTPMD, SINK, _testpmd, outer_len=ETH_LEN)
    )
    reflector = Forwarder(REFLECTOR, SINK, _reflector, outer_len=ETH_LEN)
    library = [replace(program, sink=SINK) for program in (standalone.PYTHON, standalone.RUN)]
    return [*ours, reflector, *library, peer]


def line_rate_kpps(speed_mbps: int, outer_len: int) -> float:
    """Returns the rate at which the load fills a link, once it has these outer headers."""
    return speed_mbps * 1e3 / (8 * (outer_len + programs.FRAME_BYTES - ETH_LEN + WIRE_OVERHEAD))


class Bench:
    """Two borrowed ports that reach each other, with the sink on the first one."""

    def __init__(
        self, link: Link, setting: Setting, napi_cpu: int, seed: int, effort: Effort
    ) -> None:
        self._link, self._setting, self._napi_cpu = link, setting, napi_cpu
        self._seed, self._effort = seed, effort
        self._namespace, self._device = link.world.namespace(HOST), link.ends.host_device

    def turn(self, forwarder: Forwarder, result: Measured) -> None:
        """Adds one round to the result, or records why that is impossible."""
        effort = self._effort
        self._link.prepare(effort.sessions, self._seed, forwarder.outer_len)
        samples = checks.Samples(self._link, is_tunnelled=forwarder.outer_len == GUE_LEN)
        with ExitStack() as stack:
            stack.callback(self._remove_program)
            try:
                running = stack.enter_context(forwarder.start(self._setting))
                samples.check(effort.timeout_s, running.check)
                result.mode = self._mode(running)
                result.sender, result.link_kpps = self._link.method, self._link_kpps(forwarder)
                napi = threads.napi_threads(self._namespace, self._device, self._napi_cpu)
                working = stack.enter_context(napi)
                working += threads.forwarder_threads(running.pid, self._device)
                self._flat_out(running, working, result)
                self._paced(forwarder, result)
                samples.check(effort.timeout_s, running.check)
            except checks.CheckError as error:
                result.failure = str(error)
            except (HostError, OSError, RuntimeError) as error:
                if result.mode:  # The forwarder has worked before.
                    result.failure = str(error)
                else:
                    result.missing = str(error)

    def _link_kpps(self, forwarder: Forwarder) -> float | None:
        """Returns the line rate of the slower port. With a switch, the two may differ."""
        ends = ((SENDER, self._link.ends.sender_device), (HOST, self._device))
        speeds = [self._link.world.call(short, ports.speed_mbps, name) for short, name in ends]
        rates = [line_rate_kpps(speed, forwarder.outer_len) for speed in speeds if speed]
        return min(rates, default=None)

    def _remove_program(self) -> None:
        """Detaches a program that another process has left behind, as libxdp does."""
        with inside(self._namespace):
            if not wait_until(lambda: not self._attached_mode(), DRAIN_S):
                ports.detach_program(self._device)

    def _attached_mode(self) -> str | None:
        return links.attached_mode(netlink.index_of(self._device))

    def _mode(self, running: Running) -> str:
        with inside(self._namespace):
            program = "native XDP" if self._attached_mode() == "native" else "generic XDP"
        return threads.socket_mode(running.pid or os.getpid()) or program

    def _flat_out(self, running: Running, working: Sequence[int], result: Measured) -> None:
        link, effort, looped = self._link, self._effort, running.looped()
        with link.sending(None):
            if not wait_until(lambda: link.counts().good, effort.timeout_s):
                raise checks.CheckError("no frame of the load has returned")
            pause(effort.window_s / 4)
            cpu_ns, before = cpu_ns_of(working), link.counts()
            pause(effort.window_s)
            # On a busy machine, the forwarder may not have run at all yet.
            if not wait_until(lambda: link.counts().good > before.good, effort.timeout_s):
                raise checks.CheckError("the forwarder has stalled under load")
            after, cpu_ns = link.counts(), cpu_ns_of(working) - cpu_ns
        result.frames += self._drained().good
        result.looped += running.looped() - looped
        frames, took_ms = after.good - before.good, (after.at_s - before.at_s) * 1e3
        result.returned.append(frames / took_ms)
        result.offered.append((after.sent - before.sent) / took_ms)
        result.cpu_ns.append(cpu_ns / frames)

    def _paced(self, forwarder: Forwarder, result: Measured) -> None:
        link, before = self._link, self._link.counts()
        with link.sending(result.returned[-1] * 1e3 * PACED_SHARE):
            pause(self._effort.window_s)
        after = self._drained()
        result.paced_sent += after.sent - before.sent
        result.paced_returned += after.good - before.good
        if forwarder.name not in (TESTPMD, PLAIN_LOOP):  # These take all frames of their queue.
            with link.sending(result.returned[-1] * 1e3 * OWN_TCP_SHARE):
                checks.own_tcp(link, self._effort.timeout_s)
            result.has_own_tcp = True

    def _drained(self) -> Counts:
        """Returns the counters once no more frames return."""
        counts = self._link.counts()
        for _ in range(round(self._effort.timeout_s / DRAIN_S)):
            pause(DRAIN_S)
            before, counts = counts, self._link.counts()
            if counts.good == before.good:
                break
        return counts


@contextmanager
def cabled(names: tuple[str, str], seed: int, effort: Effort) -> Iterator[tuple[Bench, Setting]]:
    """Borrows two ports, probes the cable between them, and attaches the sink.

    Raises:
        HostError: The ports do not reach each other, or the first one has no native XDP.
    """
    cpus = sorted(os.sched_getaffinity(0))
    apart = int(len(cpus) >= OWN_CPUS_FROM)
    ends = Ends(*names, netlink.link(names[0]).mac, netlink.link(names[1]).mac, ports.MTU)
    with ExitStack() as stack:
        traffic = stack.enter_context(closing(programs.load("traffic")))
        world = stack.enter_context(World(SENDER, HOST))
        stack.enter_context(ports.borrowed(world, {SENDER: names[0], HOST: names[1]}))
        has_queue = world.call(SENDER, ports.provide_xdp_queue, names[0], cpus[0])
        link = Link(world, [traffic], cpus[:1], ends, send_method() if has_queue else XSK)
        checks.probe(link, effort.timeout_s)
        for short, name, address in zip((SENDER, HOST), names, ADDRESSES, strict=True):
            if why := would_crash([world.call(short, netlink.link, name)], libbpf.possible_cpus()):
                raise HostError(why)
            world.ip(short, f"addr add {address}/24 dev {name}")
        world.ip(HOST, f"addr add {VIP}/32 dev lo")
        stack.enter_context(link.sinking(SINK))
        stack.enter_context(threads.napi_threads(world.namespace(SENDER), names[0], cpus[apart]))
        setting = Setting(world, traffic, cpus[-1], effort.sessions, ends=ends)
        yield Bench(link, setting, cpus[-1 - apart], seed, effort), setting


def measure(names: tuple[str, str], seed: int, effort: Effort) -> dict[str, Measured]:
    """Plays all rounds. A forwarder that cannot run, or that fails a check, gets no more turns."""
    with (
        cabled(names, seed, effort) as (bench, setting),
        forwarders.loaded_plane(setting, {}) as plane,
    ):
        chosen = candidates(plane)
        results = {candidate.name: Measured() for candidate in chosen}
        turns = interleaved_order(chosen, effort.rounds)
        for forwarder in track(turns, "forwarding", auto_refresh=False, transient=True):
            result = results[forwarder.name]
            if not (result.missing or result.failure):
                bench.turn(forwarder, result)
    return results
