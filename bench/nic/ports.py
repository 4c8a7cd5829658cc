# SPDX-License-Identifier: BSD-2-Clause
"""Moves two ports into the benchmark's namespaces, and restores them however the benchmark ends.

A guardian process does the restoring, as soon as its standard input is closed. That happens at the
normal end, and also if the benchmark crashes or is killed. The guardian has its own session and
ignores signals, so a second Ctrl-C cannot interrupt it.

A port keeps its names, MAC address, offloads and ring sizes, because neither the benchmark nor the
move changes them. The move takes it down, and discards its addresses and sysctls
(__dev_change_net_namespace() in net/core/dev.c). The benchmark changes its MTU, its channels and
its threaded NAPI, and testpmd makes it promiscuous. `Port` records all of these.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.programs import HERE
from bench.harness.world import World, clear, inside
from bench.nic.interrupts import SIGNALS
from bench.nic.refusals import OWN_NAMESPACE, shown
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT

MTU: Final = 1500  # Every driver supports native XDP at this MTU.
SYSCTLS: Final = tuple(
    Path("/proc/sys/net", family, kind) for family in ("ipv4", "ipv6") for kind in ("conf", "neigh")
)
# These repeat others in coarser units, and the kernel logs a warning about each access.
DEPRECATED_SYSCTLS: Final = ("base_reachable_time", "retrans_time")
FSOPEN, FSCONFIG, FSMOUNT = 430, 431, 432  # These system calls have one number on all machines.
FSCONFIG_CMD_CREATE: Final = 6
# The kernel releases the sockets and programs of a killed process in the background, and refuses
# some changes until then. So a step that fails is repeated.
TRIES: Final = 10
RETRY_S: Final = 0.5
# These drivers send a redirected frame on the queue with the CPU's number, and drop it if there is
# none (i40e_xdp_xmit(), mlx5e_xdp_xmit()).
QUEUE_PER_CPU: Final = frozenset({"i40e", "mlx5_core"})
# ice_set_channels() returns EBUSY while the RDMA driver is bound.
UNLOAD_IRDMA: Final = "with an Intel E810, run `modprobe -r irdma` first, unless RDMA is in use"

_libc = ctypes.CDLL(None, use_errno=True)


class NotRestoredError(Exception):
    """The guardian could not restore a setting, and has printed which one."""


@dataclass(frozen=True, slots=True)
class Port:
    """The settings of a port before the benchmark.

    Attributes:
        channels: The number of each kind of channel that is in use, as `ethtool -L` names them.
        addresses: The link-local addresses, with their prefix lengths.
        sysctls: The values by path.
    """

    name: str
    index: int
    is_up: bool
    is_promiscuous: bool
    mtu: int
    channels: dict[str, int]
    threaded: str
    addresses: list[str]
    sysctls: dict[str, str]

    @classmethod
    def read(cls, name: str) -> Port:
        """Reads the present settings of a port in the calling thread's namespace."""
        (link,) = shown("ip", "addr", "show", "dev", name)
        addresses = [f"{address['local']}/{address['prefixlen']}" for address in link["addr_info"]]
        with threaded_switch(name) as switch:
            threaded = switch.read_text().strip()
        return cls(
            name, link["ifindex"], "UP" in link["flags"], "PROMISC" in link["flags"], link["mtu"],
            _channels(name), threaded, sorted(addresses), _sysctls(name),
        )  # fmt: skip


def _channels(name: str, *, maximum: bool = False) -> dict[str, int]:
    try:
        limits, _, current = run("ethtool -l", ["ethtool", "-l", name]).partition("Current")
    except HostError:
        return {}  # The driver has no channels.
    found = re.findall(
        r"^(RX|TX|Combined):\s+([1-9]\d*)$", limits if maximum else current, re.MULTILINE
    )
    return {kind.lower(): int(count) for kind, count in found}


def _set_channels(name: str, channels: Mapping[str, int]) -> None:
    if _channels(name) != channels:
        counts = [str(word) for pair in channels.items() for word in pair]
        try:
            run(f"ethtool -L {name} {' '.join(counts)}", ["ethtool", "-L", name, *counts])
        except HostError as error:
            if os.strerror(errno.EBUSY) in str(error):
                raise HostError(f"{error}; {UNLOAD_IRDMA}") from None
            raise


def provide_xdp_queue(name: str, cpu: int) -> bool:
    """Adds any channels that a port needs to send a CPU's XDP frames, or returns False."""
    if netlink.link(name).kind not in QUEUE_PER_CPU:
        return True
    kinds, limits = _channels(name), _channels(name, maximum=True)
    if any(cpu >= limits[kind] for kind in kinds):
        return False
    _set_channels(name, dict.fromkeys(kinds, cpu + 1))
    return True


def speed_mbps(name: str) -> int | None:
    """Returns the speed of a port's link, or None if it is unknown or limits nothing."""
    if netlink.link(name).kind == "veth":  # It claims 10 Gbit/s.
        return None
    with suppress(HostError):
        if found := re.search(r"Speed: (\d+)Mb/s", run("ethtool", ["ethtool", name])):
            return int(found[1])
    return None


def _sysctls(name: str) -> dict[str, str]:
    found = {}
    for path in (path for folder in SYSCTLS for path in sorted((folder / name).glob("*"))):
        if path.name in DEPRECATED_SYSCTLS:
            continue
        with suppress(OSError):  # `stable_secret` cannot be read until it is set.
            found[str(path)] = path.read_text().strip()
    return found


@contextmanager
def threaded_switch(name: str) -> Iterator[Path]:
    """Yields the sysfs file that turns on threaded NAPI for a port in this thread's namespace.

    /sys shows the namespace in which it was mounted, so this function makes a detached mount.
    """

    def call(*arguments: int | bytes | None) -> int:
        if (result := _libc.syscall(*arguments)) < 0:
            raise HostError(f"cannot mount sysfs: {os.strerror(ctypes.get_errno())}")
        return int(result)

    context = call(FSOPEN, b"sysfs", 1)  # The flag of both calls is close-on-exec.
    try:
        call(FSCONFIG, context, FSCONFIG_CMD_CREATE, None, None, 0)
        mount = call(FSMOUNT, context, 1, 0)
    finally:
        os.close(context)
    try:
        yield Path(f"/proc/self/fd/{mount}/class/net/{name}/threaded")
    finally:
        os.close(mount)


def _ip(*words: object) -> None:
    argv = ["ip", *map(str, words)]
    run(" ".join(argv), argv)


def detach_program(name: str) -> None:
    """Detaches any program of testpmd or the plain loop, which has no link and outlives them."""
    if mode := links.attached_mode(netlink.index_of(name)):
        _ip("link", "set", "dev", name, "xdpdrv" if mode == "native" else "xdpgeneric", "off")


@contextmanager
def borrowed(world: World, names: Mapping[str, str]) -> Iterator[None]:
    """Moves ports into a world's namespaces, where they are up and have one queue each.

    The world cannot be used after this context, because the guardian removes it.

    Args:
        names: The name of a port for the short name of each namespace.

    Raises:
        HostError: The kernel or a driver refused a step.
        NotRestoredError: A port is not as it was before.
    """
    ports = {world.namespace(short): Port.read(name) for short, name in names.items()}
    guardian = subprocess.Popen(
        [sys.executable, "-m", "bench.nic.ports", str(os.getpid())],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=HERE.parent,
        start_new_session=True,
    )  # fmt: skip
    assert guardian.stdout
    try:
        recorded = {namespace: asdict(port) for namespace, port in ports.items()}
        print(json.dumps(recorded), file=guardian.stdin, flush=True)
        if not guardian.stdout.readline():
            raise HostError("the process that restores the ports did not start")
        for namespace, port in ports.items():
            _ip("link", "set", "dev", port.name, "netns", namespace)
            with inside(namespace):
                _set_channels(port.name, dict.fromkeys(port.channels, 1))
                _ip("link", "set", "dev", port.name, "mtu", MTU, "up")
        yield
    finally:
        guardian.communicate()
        if guardian.returncode:
            raise NotRestoredError(f"check the settings of {' and '.join(names.values())}")


# ---- The guardian ----


def _restore_in_namespace(port: Port, namespace: str) -> None:
    with inside(namespace):
        # A veth has this setting only while it has an XDP program.
        with threaded_switch(port.name) as switch, suppress(OSError):
            if switch.read_text().strip() != port.threaded:
                switch.write_text(port.threaded)
        detach_program(port.name)
        _ip("link", "set", "dev", port.name, "down")
        _ip("link", "set", "dev", port.name, "promisc", "on" if port.is_promiscuous else "off")
        _ip("link", "set", "dev", port.name, "mtu", port.mtu)
        _set_channels(port.name, port.channels)


def _move_home(port: Port, namespace: str, home: str) -> None:
    # The port keeps its index unless another device has taken it.
    with inside(namespace):
        _ip("link", "set", "dev", port.name, "netns", home)


def _restore_at_home(port: Port) -> None:
    for path, value in port.sysctls.items():
        if Path(path).read_text().strip() != value:
            Path(path).write_text(value)
    if port.is_up:
        _ip("link", "set", "dev", port.name, "up")
    for address in port.addresses:
        _ip("addr", "replace", address, "dev", port.name, "scope", "link")


def _succeeds(port: Port, step: Callable[[], None]) -> bool:
    for tries_left in reversed(range(TRIES)):
        try:
            step()
            return True
        except (HostError, OSError) as error:
            if tries_left:
                time.sleep(RETRY_S)
                continue
            with suppress(OSError):  # The terminal may be gone.
                print(f"{port.name} is not fully restored: {error}", file=sys.stderr)
    return False


def _restore(port: Port, namespace: str, home: str) -> bool:
    """Restores as much of a port as possible, and returns whether that was everything."""
    with inside(namespace):
        if not netlink.index_of(port.name):
            return True  # The benchmark ended before it moved this port.
    is_reset = _succeeds(port, partial(_restore_in_namespace, port, namespace))
    return (
        _succeeds(port, partial(_move_home, port, namespace, home))
        and _succeeds(port, partial(_restore_at_home, port))
        and is_reset
    )


def _held(path: Path) -> str:
    """Returns a path of a namespace that stays valid for this process's life."""
    return f"/proc/{os.getpid()}/fd/{os.open(path, os.O_RDONLY)}"


def guard(benchmark_pid: int) -> int:
    """Reads the ports' settings, waits for the end of the input, and restores the ports."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    # Deleting a namespace would destroy a veth in it, so the namespaces are held open.
    recorded = json.loads(sys.stdin.readline() or "{}")
    ports = {_held(NETNS_ROOT / name): Port(**fields) for name, fields in recorded.items()}
    home = _held(OWN_NAMESPACE)
    os.write(sys.stdout.fileno(), b"ready\n")
    sys.stdin.read()
    try:
        clear(benchmark_pid)  # This ends the forwarders, and unpins our programs.
    finally:
        # The forwarder's port is first, because a program left on a veth limits its peer's MTU.
        restored = [_restore(port, namespace, home) for namespace, port in reversed(ports.items())]
    return 0 if all(restored) else 1


if __name__ == "__main__":
    sys.exit(guard(int(sys.argv[1])))
