# SPDX-License-Identifier: BSD-2-Clause
"""Makes the kernel route strays into a VXLAN device, as a forwarder to compare ours with."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.veth.forwarders import Forwarder, Running, Setting
from bench.veth.link import (
    HOST,
    HOST_ADDRESS,
    HOST_DEVICE,
    PEER_ADDRESS,
    SENDER_MAC,
    TUNNEL_PORT,
    VIP,
)
from pyxdp_gossip.forward.encapsulation import ETH_LEN, overhead

DEVICE: Final = "kvx0"
VNI: Final = 7
INNER_ADDRESS, INNER_PEER = "10.9.0.1", "10.9.0.2"
INNER_MAC: Final = "02:00:0a:09:00:02"
OUTER_LEN: Final = ETH_LEN + overhead("vxlan", 4)


def no_vxlan() -> str | None:
    """Tries to create a VXLAN device in a temporary namespace. Returns why it failed, or None."""
    script = f"ip link add {DEVICE} type vxlan id {VNI} dstport {TUNNEL_PORT}"
    tried = subprocess.run(["unshare", "-n", "sh", "-c", script], capture_output=True, text=True)
    if tried.returncode == 0:
        return None
    reason = (tried.stderr.strip().splitlines() or ["no reason given"])[-1]
    return f"this kernel makes no VXLAN device ({reason})"


def _prepare(setting: Setting) -> None:
    """Creates the VXLAN device with static routes and neighbours, so that no ARP is needed."""
    world = setting.world
    # A veth accepts redirected frames only if its receiving end uses NAPI, through XDP or GRO.
    world.exec(HOST, f"ethtool -K {HOST_DEVICE} gro on")
    world.exec(HOST, "sysctl -qw net.ipv4.ip_forward=1")
    mac = SENDER_MAC.hex(":")
    peer = f"local {HOST_ADDRESS} remote {PEER_ADDRESS} dev {HOST_DEVICE}"
    for words in (
        f"neigh replace {PEER_ADDRESS} lladdr {mac} nud permanent dev {HOST_DEVICE}",
        f"link add {DEVICE} type vxlan id {VNI} dstport {TUNNEL_PORT} {peer} noudpcsum nolearning",
        f"link set {DEVICE} up",
        f"addr add {INNER_ADDRESS}/24 dev {DEVICE}",
        f"neigh replace {INNER_PEER} lladdr {INNER_MAC} nud permanent dev {DEVICE}",
        f"addr del {VIP}/32 dev lo",  # Otherwise the frames would be delivered locally.
        f"route add {VIP}/32 via {INNER_PEER} dev {DEVICE}",
    ):
        world.ip(HOST, words)


def _steer(setting: Setting) -> None:
    """Enables RPS, so that the kernel's stack runs on the forwarder's core, not the sender's.

    `rps_cpus` is written through `ip netns exec`, which mounts the namespace's own /sys.
    """
    path = Path("/sys/class/net") / HOST_DEVICE / "queues/rx-0/rps_cpus"
    script = f"echo {1 << setting.cpu:x} > {path}"
    inside = ["ip", "netns", "exec", setting.world.namespace(HOST)]
    subprocess.run([*inside, "sh", "-c", script], check=True, capture_output=True)


@contextmanager
def routed(setting: Setting) -> Iterator[Running]:
    """Forwards on the sender's core, where an XDP program would run."""
    _prepare(setting)
    yield Running()


@contextmanager
def steered(setting: Setting) -> Iterator[Running]:
    """Forwards on the second core, where an AF_XDP loop would run."""
    with routed(setting) as running:
        _steer(setting)
        yield running


FORWARDERS: Final = (
    Forwarder("kernel-vxlan", "bench_sink_tunnel", routed, no_vxlan, OUTER_LEN),
    Forwarder("kernel-vxlan-rps", "bench_sink_tunnel", steered, no_vxlan, OUTER_LEN),
)
