# SPDX-License-Identifier: BSD-2-Clause
"""Measures the overhead that our BPF programs and a real agent add to a host's nginx traffic.

There are three hosts. The first runs our agent and programs, once with each tunnel format. All
sessions in its table are its own, and only one variant gives it a peer. The second has an XDP
program that only returns XDP_PASS. The third has nothing attached. The agent has the file that
`init` writes.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any, Final

from rich.progress import Progress

from bench.harness import programs
from bench.harness.machine import counts_irq_time_apart, paired
from bench.harness.world import inside
from bench.host.own_traffic import (
    ALL_LOADS,
    ANNOUNCED,
    CLIENT,
    DEVICE,
    LATE,
    LOADS,
    PEER,
    PORT,
    Figure,
    Host,
    Load,
    Scene,
    run_load,
    scene_of,
)
from bench.packet import own_sockets
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.popbox.agents import Agent, Settings, init_settings, write_key_file
from pyxdp_gossip.popbox.processes import python_command

BOUND_BY: Final = (
    "Clients, nginx, agent and all NAPIs share one CPU, each host's load at the same time as the "
    "others'. Compared is the CPU time of one request, connection or MiB, by the cgroups' clocks: "
    "client, nginx, veth, programs and agent. added_us: what ours adds to it. Native XDP on a veth "
    "switches GSO off at the peer and linearises what arrives: the driver's cost, so the fair peer "
    "is XDP_PASS. The figures include the tc filters that a UDP service needs. The POP has "
    "one host, except for ours-xdp-pair, whose second agent gets no clients and is not counted."
)
IRQ_TIME: Final = (
    "this kernel counts the time of interrupts, and of the XDP programs in them, apart: boot it "
    "with tsc=noirqtime"
)
OURS_HOST, PASS_HOST, BARE_HOST = "ours", "pass", "bare"
PEERS: Final = {"XDP_PASS": PASS_HOST, "nothing": BARE_HOST}
ASSESS_STARTUP_S: Final = 2.0
ASSESS_STOP_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Effort:
    """The number and the duration of the rounds."""

    rounds: int = 5  # Each variant runs this many rounds, for six minutes of load overall.
    window_s: int = 3  # The duration of one load in one round. wrk accepts only whole seconds.
    idle_connections: int = 100_000


# The effort of a quick run. Its `window_s` is still long, because it must far exceed the 0.3 s that
# an idle agent may need to record new sessions.
QUICK: Final = Effort(rounds=1, window_s=4, idle_connections=100)

Counters = Callable[[], dict[str, int]]
"""Returns the data path's counters by name, or an empty dictionary if there is no data path."""
Attach = Callable[[Scene, bool], AbstractContextManager[Counters]]


@dataclass(frozen=True, slots=True)
class Variant:
    """One configuration of our host.

    Attributes:
        attach: starts the configuration, with or without `hand_off`, and yields a function that
            reads its counters.
        encapsulation: the tunnel format, or None if no agent runs.
        peers: the baselines with which the variant is compared, as keys of `PEERS`.
        loads: the kinds of traffic under which the variant is measured.
        is_crowded: whether each host has `Effort.idle_connections` further connections.
    """

    name: str
    attach: Attach
    encapsulation: str | None = None
    peers: tuple[str, ...] = tuple(PEERS)
    loads: tuple[Load, ...] = LOADS
    is_crowded: bool = False


@contextmanager
def bare_pass(scene: Scene) -> Iterator[None]:
    """Attaches a program that only returns XDP_PASS, to show the cost of native XDP on a veth."""
    traffic = programs.load("traffic")
    index = scene.world.call(PASS_HOST, socket.if_nametoindex, DEVICE)
    attach = programs.attached(traffic.program_fd("bench_pass"), index)
    scene.world.call(PASS_HOST, attach.__enter__)
    try:
        yield
    finally:
        attach.__exit__(None, None, None)


@contextmanager
def assess(scene: Scene, _hand_off: bool) -> Iterator[Counters]:
    """Runs only `pyxdp-gossip assess`, which inspects outgoing packets."""
    host = scene.hosts[OURS_HOST]
    argv = python_command("pyxdp_gossip", "assess", "--interface", DEVICE, f"{host.vip}:{PORT}")
    process = scene.world.start(OURS_HOST, "assess", argv, scene.cpu, host.cgroup)
    time.sleep(ASSESS_STARTUP_S)
    try:
        if process.popen.poll() is not None:
            raise RuntimeError(f"assess ended: {process.log_tail()}")
        yield dict
    finally:
        process.stop(signal.SIGINT, ASSESS_STOP_TIMEOUT_S)


def settings_of(host: Host, plane: str, encapsulation: str, hand_off: bool) -> Settings:
    """Returns the settings that `init` writes, with a variant's plane and tunnel format.

    A format that has no mark for a hand-off refuses `hand_off`, and is measured without it.
    """
    tables = init_settings(hand_off=hand_off and ENCAPSULATIONS[encapsulation].is_marked)
    tables["host"]["interface"] = DEVICE  # The host has no default route.
    tables["gossip"]["members"] = [f"10.8.{host.number}.1"]
    tables["dataplane"] |= {"plane": plane, "encapsulation": encapsulation}
    ends = sorted({(load.port, load.protocol) for load in ALL_LOADS})
    services = [{"vip": host.vip, "port": port, "protocol": protocol} for port, protocol in ends]
    return {**tables, "service": services}


def ours(plane: str, encapsulation: str) -> Attach:
    """Returns a function that starts a real agent, with its sockops program on nginx's cgroup.

    The agent attaches its programs, runs the gossip, and updates the table from socket events.
    """

    @contextmanager
    def attach(scene: Scene, hand_off: bool) -> Iterator[Counters]:
        world = scene.world
        folder = world.folder / "agent"
        folder.mkdir(exist_ok=True)
        pins = world.pins / "host-1"
        agent = Agent(1, folder, world.namespace(OURS_HOST), scene.hosts[OURS_HOST].cgroup, pins)
        try:
            settings = settings_of(scene.hosts[OURS_HOST], plane, encapsulation, hand_off)
            world.call(OURS_HOST, spawn_on, scene.cpu, agent, settings)
            agent.wait_ready()
            yield lambda: agent.stats()["dataplane"]
            agent.stop()
        finally:
            if agent.process:
                agent.kill()

    return attach


@contextmanager
def beside_a_peer(scene: Scene, hand_off: bool) -> Iterator[Counters]:
    """Runs our agent in a POP of two, whose second host shares the client's end of the link.

    A veth receives the frames of XDP_TX only if it has an XDP program itself. The baseline's link
    gets one too, so that both pay for it.
    """
    world, host, traffic = scene.world, scene.hosts[OURS_HOST], programs.load("traffic")
    folder, cgroup = world.folder / PEER, world.cgroup / PEER
    folder.mkdir()
    cgroup.mkdir()
    link = f"link {host.client_device} netns {world.namespace(PEER)} type macvlan"
    world.ip(CLIENT, f"link add name {DEVICE} {link}")
    world.ip(PEER, f"link set {DEVICE} up")
    world.ip(PEER, f"addr add 10.8.{host.number}.3/24 dev {DEVICE}")
    peer = Agent(2, folder, world.namespace(PEER), cgroup, world.pins / "host-2")
    with ExitStack() as stack:
        stack.callback(world.ip, PEER, f"link del {DEVICE}")
        for name in (OURS_HOST, PASS_HOST):
            index = world.call(CLIENT, socket.if_nametoindex, scene.hosts[name].client_device)
            attach = programs.attached(traffic.program_fd("bench_pass"), index)
            world.call(CLIENT, stack.enter_context, attach)
        peer.spawn(settings_of(host, "xdp", DEFAULT, hand_off))
        stack.callback(peer.stop)
        peer.wait_ready()
        counters = stack.enter_context(ours("xdp", DEFAULT)(scene, hand_off))
        yield counters
        if not peer.stats()["dataplane"]["probe_answered"]:
            raise RuntimeError("the two agents have not formed a POP")


def spawn_on(cpu: int, agent: Agent, settings: Settings) -> None:
    """Starts an agent that is pinned to one CPU, by inheriting the calling thread's affinity."""
    os.sched_setaffinity(0, {cpu})
    agent.spawn(settings)


def of_format(encapsulation: str) -> Variant:
    """Returns the variant that uses the XDP plane with a non-default tunnel format."""
    attach = ours("xdp", encapsulation)
    return Variant(f"ours-xdp-{encapsulation}", attach, encapsulation=encapsulation)


DEFAULT, *OTHER_FORMATS = ENCAPSULATIONS
VARIANTS: Final = (
    Variant("ours-xdp", ours("xdp", DEFAULT), encapsulation=DEFAULT, loads=ALL_LOADS),
    Variant("ours-xsk", ours("xsk", DEFAULT), encapsulation=DEFAULT),
    Variant("ours-xdp-crowded", ours("xdp", DEFAULT), encapsulation=DEFAULT, is_crowded=True),
    Variant("ours-xdp-pair", beside_a_peer, DEFAULT, ("XDP_PASS",), (ANNOUNCED, LATE)),
    *map(of_format, OTHER_FORMATS),
    Variant("assess", assess, peers=("nothing",)),
)


# ---- measurement ----


@dataclass(frozen=True, slots=True)
class Rounds:
    """The results of all rounds of one variant.

    Attributes:
        figures: maps each load's name to one dictionary per round, from host name to figure.
        own: the percentage of passed packets that the table identified as the host's own, or None
            if it was not measured.
    """

    figures: dict[str, list[dict[str, Figure]]]
    own: float | None


@contextmanager
def idle_connections(scene: Scene, count: int) -> Iterator[None]:
    """Keeps `count` connections open on each host. An agent that starts later announces them."""
    with ExitStack() as stack:
        for name, host in scene.hosts.items():
            scene.world.ip(name, f"route replace {own_sockets.CLIENTS} dev lo")
            with inside(scene.world.namespace(name)):
                stack.enter_context(own_sockets.opened(IPv4Address(host.vip), PORT, count))
        yield


def measure(
    scene: Scene, variant: Variant, effort: Effort, advance: Callable[[str], None], hand_off: bool
) -> Rounds:
    """Runs all rounds of one variant."""
    figures: dict[str, list[dict[str, Figure]]] = {load.what: [] for load in variant.loads}
    own = None
    idle = effort.idle_connections * variant.is_crowded
    with idle_connections(scene, idle), variant.attach(scene, hand_off) as counters:
        for _ in range(effort.rounds):
            for load in variant.loads:
                advance(f"{variant.name}, {load.what}")
                before = counters()
                figures[load.what].append(run_load(scene, load, effort.window_s))
                if before and load.what == "requests":
                    own = own_percent(before, counters())
    return Rounds(figures, own)


def own_percent(before: dict[str, int], after: dict[str, int]) -> float:
    """Returns the percentage of passed packets that the table identified as the host's own."""
    passed = {name: after[name] - before[name] for name in after if name.startswith("passed_")}
    return round(100 * passed["passed_own"] / max(1, sum(passed.values())), 2)


def row(load: Load, variant: Variant, peer: str, rounds: Rounds) -> dict[str, Any]:
    """Builds the row that compares one variant with the baseline `peer` under one load."""
    found = rounds.figures[load.what]
    ours, theirs = ([result[host] for result in found] for host in (OURS_HOST, PEERS[peer]))
    comparison = paired([sample.rate for sample in ours], peer, [sample.rate for sample in theirs])
    ours_us, theirs_us = (
        statistics.median(sample.cpu_us for sample in some) for some in (ours, theirs)
    )
    is_whole = load.what == "requests" and rounds.own is not None
    return {
        "what": load.what,
        "variant": variant.name,
        "encapsulation": variant.encapsulation,
        "ours": comparison.pop("value"),
        **comparison,
        "unit": load.unit,
        **({"note": IRQ_TIME, "ratio": None} if counts_irq_time_apart() else {}),
        "rounds": len(found),
        "cpu_us": round(ours_us, 2),
        "theirs_cpu_us": round(theirs_us, 2),
        "added_us": round(ours_us - theirs_us, 2),
        **({"own_percent": rounds.own} if is_whole else {}),
        "bound_by": BOUND_BY,
    }


def run(seed: int, effort: Effort | None = None, no_hand_off: bool = False) -> list[dict[str, Any]]:
    """Returns a row for each load and comparison. `seed` is unused."""
    effort = effort or Effort()
    for client in ("wrk", "h2load"):
        if not shutil.which(client):
            raise SystemExit(f"{client} is not installed: make bench-setup")
    rows = []
    with (
        scene_of(OURS_HOST, PASS_HOST, BARE_HOST) as scene,
        bare_pass(scene),
        Progress(transient=True) as progress,
    ):
        write_key_file(scene.world.folder / "gossip.key")
        task = progress.add_task(
            "", total=effort.rounds * sum(len(variant.loads) for variant in VARIANTS)
        )

        def advance(what: str) -> None:
            progress.update(task, advance=1, description=f"overhead: {what}")

        for variant in VARIANTS:
            rounds = measure(scene, variant, effort, advance, hand_off=not no_hand_off)
            rows += [
                row(load, variant, peer, rounds) for load in variant.loads for peer in variant.peers
            ]
    order = [load.what for load in (*ALL_LOADS, LATE)]
    return sorted(rows, key=lambda found: order.index(found["what"]))
