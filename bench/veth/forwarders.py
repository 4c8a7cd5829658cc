# SPDX-License-Identifier: BSD-2-Clause
"""Provides a context manager that runs each forwarder: ours, and those it is compared with."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Any, Final

from bench.harness import programs
from bench.harness.world import STOP_TIMEOUT_S, World
from bench.veth.link import (
    CLIENT_PREFIXES,
    FIRST_CLIENT,
    HOST,
    HOST_ADDRESS,
    MIXED,
    PEER_ADDRESS,
    PORTS_PER_CLIENT,
    TUNNEL_PORT,
    VETH,
    VIPS,
    Ends,
    client_keys,
    service_of,
)
from pyxdp_gossip._native import OwnershipLog
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.programs.entry import EntryLink
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.forward.encapsulation import ETH_LEN, overhead
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.session import Service

OWN_HOST, PEER = 1, 2
OPEN_SECTIONS: Final = {4: 0x10, 6: 0x18}  # XG_SECTION_OPEN4 and XG_SECTION_OPEN6
COOKIE: Final = bytes(range(8))
# How far in the future the agent's heartbeat timestamp is set. No agent runs to refresh it, but the
# BPF programs must treat the agent as alive during the whole run.
HEARTBEAT_AHEAD_NS: Final = 3600 * 10**9


@dataclass(frozen=True, slots=True)
class Running:
    """A handle to a running forwarder.

    Attributes:
        drops: returns the number of frames that the forwarder has counted as dropped.
        looped: returns the number of frames handed to its AF_XDP loop, or 0 if it has no loop.
        check: raises an exception if the forwarder has exited.
        suspend, resume: stop and continue a forwarder that polls even while no frames arrive.
        pid: the forwarder's process, or None if it runs in this one.
    """

    drops: Callable[[], int] = lambda: 0
    looped: Callable[[], int] = lambda: 0
    check: Callable[[], None] = lambda: None
    suspend: Callable[[], None] = lambda: None
    resume: Callable[[], None] = lambda: None
    pid: int | None = None


@dataclass(frozen=True, slots=True)
class Setting:
    """The environment in which a forwarder runs.

    Attributes:
        cpu: the CPU for a forwarder that has its own thread. An XDP program runs on the CPU of the
            NAPI poll instead.
        cpus: the CPUs for a forwarder with one thread per queue, if there are several queues.
        sessions: the number of sessions that the sender uses, which is a power of two.
    """

    world: World
    traffic: BpfObject
    cpu: int
    sessions: int
    cpus: tuple[int, ...] = ()
    ends: Ends = VETH

    @property
    def queues(self) -> int:
        """The number of queues of the forwarder's interface."""
        return len(self.cpus) or 1


Start = Callable[[Setting], AbstractContextManager[Running]]


@dataclass(frozen=True, slots=True)
class Forwarder:
    """Describes one forwarder: its name in the rows, its expected output, and how to start it.

    Attributes:
        outer_len: the length of the headers that replace the Ethernet header, or 0 if the
            forwarder does not encapsulate.
        missing: returns the reason why the forwarder cannot run on this machine, or None.
        family: the IP version of the clients, or MIXED.
    """

    name: str
    sink: str
    start: Start
    missing: Callable[[], str | None] = lambda: None
    outer_len: int = 0
    family: int = 4


@contextmanager
def _trivial(program: str, setting: Setting) -> Iterator[Running]:
    """Runs an XDP program of bpf/traffic.bpf.c."""
    world = setting.world
    index = world.call(HOST, socket.if_nametoindex, setting.ends.host_device)
    attach = programs.attached(setting.traffic.program_fd(program), index)
    world.call(HOST, attach.__enter__)
    try:
        yield Running()
    finally:
        attach.__exit__(None, None, None)


macswap: Final[Start] = partial(_trivial, "bench_macswap")
dropping: Final[Start] = partial(_trivial, "bench_drop")


@contextmanager
def in_process(setting: Setting, name: str, argv: list[str]) -> Iterator[Running]:
    """Runs a forwarder that is a separate process.

    `ip netns exec` hides the BPF file system, so libxdp pins nothing that would outlive the
    process.
    """
    world = setting.world
    inside = ["ip", "netns", "exec", world.namespace(HOST), *argv]
    process = world.start(HOST, name, inside, setting.cpu, world.cgroup)

    def check() -> None:
        status = process.popen.poll()
        if status is not None:
            raise RuntimeError(f"{name} ended with status {status}: {process.log_tail()}")

    suspend = partial(process.popen.send_signal, signal.SIGSTOP)
    resume = partial(process.popen.send_signal, signal.SIGCONT)
    try:
        yield Running(check=check, suspend=suspend, resume=resume, pid=process.pid)
    finally:
        resume()
        process.stop(signal.SIGTERM, STOP_TIMEOUT_S)


def dpdk_argv(setting: Setting, program: str, threads: int, driver_options: str = "") -> list[str]:
    """Returns the command line of a DPDK program on one CPU and queue, up to its own options."""
    lcores = ",".join(f"{lcore}@{setting.cpu}" for lcore in range(threads))
    device = setting.ends.host_device
    return [
        "env", f"RUNTIME_DIRECTORY={setting.world.folder}",  # Leave no files in /run/dpdk.
        program, f"--lcores={lcores}", "--no-pci", "--no-huge", "-m", "512",
        "--iova-mode=va", "--no-shconf", "--no-telemetry",
        f"--vdev=net_af_xdp0,iface={device},start_queue=0,queue_count=1{driver_options}", "--",
    ]  # fmt: skip


def run_testpmd(
    setting: Setting, driver_options: str = "", *options: str
) -> AbstractContextManager[Running]:
    """Runs DPDK's testpmd over net_af_xdp with one queue. Its main thread only sleeps.

    Args:
        driver_options: further options of net_af_xdp, each with a leading comma.
        options: further options of testpmd.
    """
    argv = [
        *dpdk_argv(setting, "dpdk-testpmd", threads=2, driver_options=driver_options),
        "--forward-mode=macswap", "--auto-start", "--nb-cores=1", "--stats-period=3600",
        "--total-num-mbufs=16384",  # Four times the rings' capacity. The default needs 340 MB.
        *options,
    ]  # fmt: skip
    return in_process(setting, "testpmd", argv)


def xdpsock_like(setting: Setting) -> AbstractContextManager[Running]:
    """Runs a plain AF_XDP loop that is written in C."""
    argv = [str(programs.forwarder()), setting.ends.host_device]
    return in_process(setting, "xdpsock-like", argv)


def has_net_af_xdp() -> bool:
    """Returns whether DPDK's AF_XDP driver is installed."""
    return any(Path("/usr/lib").glob("*/dpdk/pmds-*/librte_net_af_xdp.so*"))


def no_testpmd() -> str | None:
    """Returns the reason why testpmd cannot run on this machine, or None."""
    found = shutil.which("dpdk-testpmd", path=f"{os.environ.get('PATH', '')}:/usr/bin")
    if found and has_net_af_xdp():
        return None
    return "DPDK's testpmd or its net_af_xdp is not installed: make bench-setup"


# ---- ours ----


ADDRESSES: Final[dict[int, tuple[IPv4Address | IPv6Address, ...]]] = {
    4: (HOST_ADDRESS, PEER_ADDRESS),
    6: (IPv6Address("fd08::1"), IPv6Address("fd08::2")),
}


def settings(
    world: World,
    sessions: int,
    extra: dict[str, Any],
    version: int = 4,
    family: int = 4,
    ends: Ends = VETH,
) -> DataplaneSettings:
    """Returns the settings of our data path on the forwarder's interface, without flood limits.

    `extra` overrides keys of the [dataplane] section. `version` is the IP version of the tunnel,
    and `family` that of the clients.
    """
    kinds = sorted({service_of(client, family) for client in range(320)})
    services = [_service(*kind) for kind in kinds]
    sizes = {
        f"sessions_v{version}": sessions if family in (version, MIXED) else 1000 for version in VIPS
    }
    config = Config.lan(
        host_id=OWN_HOST,
        interface=ends.host_device,
        services=services,
        group="239.192.7.1:7946",
        insecure=True,
        tables={"table": sizes},
    )
    chosen: dict[str, Any] = {
        "plane": "xdp",
        "mode": "native",
        "tunnel_port": TUNNEL_PORT,
        "pins": world.pins / "ours",
        "cgroup": world.cgroup,
        "flood_rate_pps": 0,
        "flood_new_rate_pps": 0,
        "too_big_rate_pps": 0,
    }
    dataplane = replace(config.dataplane, **(chosen | extra))
    gossip = replace(config.gossip, members=(ADDRESSES[version][0],))  # As `init` writes it.
    return DataplaneSettings(
        replace(config, dataplane=dataplane, gossip=gossip),
        ADDRESSES[version][0],
        {service: slot for slot, service in enumerate(services)},
    )


def _service(version: int, port: int, protocol: str) -> Service:
    return (Service.tcp if protocol == "tcp" else Service.udp)(VIPS[version], port)


def fill(plane: Dataplane, sessions: int, family: int = 4, ends: Ends = VETH) -> None:
    """Inserts all of the sender's sessions as if the other host had claimed them by gossip."""
    plane.owners.activate(OWN_HOST)
    plane.owners.activate(PEER)
    log = OwnershipLog(plane.table4, plane.table6, OWN_HOST)
    suffixes = [key + bytes(2) for key in client_keys()]
    first = int(FIRST_CLIENT)
    clients = defaultdict(list)
    for client in range(first, first + sessions // PORTS_PER_CLIENT):
        clients[service_of(client, family)].append(client.to_bytes(4))
    applied = 0
    for kind, addresses in clients.items():
        body = b"".join(
            CLIENT_PREFIXES[kind[0]] + address + end for address in addresses for end in suffixes
        )
        slot = plane.settings.services[_service(*kind)].to_bytes(2, "little")
        section = OPEN_SECTIONS[kind[0]]
        applied += log.apply(PEER, section, body, slot, clock=1, position=1, now_ms=1).applied
    if applied != sessions:
        raise RuntimeError(f"{applied} of {sessions} sessions are in the table")
    address = plane.settings.address
    template = plane.settings.config.dataplane.tunnel.headers(
        address,
        ADDRESSES[address.version][1],
        source_mac=ends.host_mac,
        destination_mac=ends.sender_mac,
        cookie=COOKIE,
        mtu=ends.mtu,
    )
    plane.peers.set_template(PEER, template)


@contextmanager
def loaded_plane(
    setting: Setting, extra: dict[str, Any], version: int = 4, family: int = 4
) -> Iterator[Dataplane]:
    """Loads our data path with all sessions, but does not attach it.

    A socket listens on the service's port, as on a real host. The kernel socket lookup for each
    stray therefore finds that listener.
    """
    world = setting.world
    with contextlib.ExitStack() as stack:
        plane_settings = settings(world, setting.sessions, extra, version, family, setting.ends)
        for service in plane_settings.services:
            stack.enter_context(world.call(HOST, _listen, service))
        plane = world.call(HOST, Dataplane, plane_settings)
        stack.callback(plane.close)
        stack.callback(world.call, HOST, plane.detach)
        fill(plane, setting.sessions, family, setting.ends)
        plane.maps.heartbeat(time.monotonic_ns() + HEARTBEAT_AHEAD_NS)
        plane.maps.hand_off.switch(True)  # As with the file that `init` writes.
        plane.program_config.set_tracked(world.call(HOST, netlink.tracked_connections) > 0)
        yield plane


def ours(
    extra: dict[str, Any], version: int = 4, family: int = 4, *, is_loop_alone: bool = False
) -> Start:
    """Returns a function that starts our data path with `extra` settings, over IPv4 or IPv6.

    Args:
        is_loop_alone: whether bpf/to_loop.bpf.c replaces our XDP program.
    """

    @contextmanager
    def start(setting: Setting) -> Iterator[Running]:
        chosen = {"cpus": setting.cpus, **extra} if extra.get("plane") == "xsk" else extra
        with loaded_plane(setting, chosen, version, family) as plane:
            setting.world.call(HOST, _attach, plane, setting.cpus or (setting.cpu,))
            dropped = [name for name, action in VERDICTS.items() if action == "drop"]
            if is_loop_alone:
                _redirect_everything(plane)
                dropped.append("loop_behind")

            def drops() -> int:
                found = plane.reports.statistics()
                return sum(found[name] for name in dropped)

            def looped() -> int:
                return plane.reports.statistics()["handed_over"]

            yield Running(drops, looped)

    return start


def _listen(service: Service) -> socket.socket:
    family = socket.AF_INET6 if service.vip.version == 6 else socket.AF_INET
    if service.protocol == "tcp":
        return socket.create_server(("", service.port), family=family)
    server = socket.socket(family, socket.SOCK_DGRAM)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(("", service.port))
    return server


def _attach(plane: Dataplane, cpus: Sequence[int]) -> None:
    """Attaches the programs. Threads that start during the attach inherit the affinity `cpus`."""
    os.sched_setaffinity(0, set(cpus))
    plane.attach_packets()


def _redirect_everything(plane: Dataplane) -> None:
    shared = {
        name: plane.maps.by_name[name] for name in ("queues", "xsks", "counters", "templates")
    }
    link = plane.attachments.for_uplink(plane.uplinks[0]).xdp
    assert isinstance(link, EntryLink)
    with contextlib.closing(programs.load("to_loop", shared=shared)) as loaded:
        if not link.set_program(loaded.program_fd("bench_to_loop")):
            raise RuntimeError("the entry program cannot call bench_to_loop")


def tunnelling(
    name: str, encapsulation: str = "gue", version: int = 4, family: int = 4, **extra: Any
) -> Forwarder:
    """Returns our forwarder for one tunnel format."""
    outer_len = ETH_LEN + overhead(encapsulation, version)
    start = ours({"encapsulation": encapsulation, **extra}, version, family)
    return Forwarder(name, "bench_sink_tunnel", start, outer_len=outer_len, family=family)


FORWARDERS: Final = (
    Forwarder("xdp-macswap", "bench_sink_plain", macswap),
    tunnelling("ours-xdp", plane="xdp"),
    replace(tunnelling("ours-xsk-alone"), start=ours({"plane": "xsk"}, is_loop_alone=True)),
    Forwarder("testpmd", "bench_sink_plain", run_testpmd, no_testpmd),
    Forwarder("xdpsock-like", "bench_sink_plain", xdpsock_like),
    tunnelling("ours-xsk", plane="xsk"),
)
