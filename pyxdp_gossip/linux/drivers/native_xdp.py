# SPDX-License-Identifier: BSD-2-Clause
"""Lists the device settings that prevent native XDP, and the commands that change them."""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Mapping, Sequence
from shlex import quote
from typing import Final, NamedTuple

from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers.kernel_support import lacks_native
from pyxdp_gossip.linux.drivers.quirks import resets_link
from pyxdp_gossip.linux.netlink import Link, device_of, xdp_ports
from pyxdp_gossip.linux.netlink.device import XDP_BASIC, native_refusal, offers
from pyxdp_gossip.linux.netlink.veth_peer import veth_peer_of


class Limits(NamedTuple):
    """A driver's requirements for attaching an XDP program in native mode.

    Attributes:
        source: The file and function that enforce the requirements, in Linux 7.3 by default.
        mtu: The largest MTU with pages of 4 KiB, or 0 for no limit.
        half_of_queues: The arguments of `ethtool -L IF` that enable at most half of the queues.
            Some drivers need the other half for XDP transmission. For all other drivers, it is "".
        undetectable: The commands that fix obstacles which this module cannot detect, because it
            cannot read those settings from the device. `{name}` stands for the interface.
        is_mtu_lifted: Whether newer drivers have no MTU limit. Distributions backport drivers, so
            only a refusal shows that the limit applies.
    """

    source: str
    mtu: int = 0
    half_of_queues: str = ""
    undetectable: str = ""
    is_mtu_lifted: bool = False


DISABLE_LRO: Final = "ethtool -K {name} lro off rx-gro-hw off"

LIMITS: Final[Mapping[str, Limits]] = {
    "bnxt_en": Limits(
        "bnxt_xdp.c, bnxt_xdp_set()",
        undetectable="ethtool -L {name} rx 0 tx 0 combined N (N is the number of queues), "
        "then ethtool -G {name} tcp-data-split off",
    ),
    "ena": Limits("ena_xdp.h, ena_xdp_allowed()", 3498, "combined {count}"),
    "gve": Limits(
        "gve_main.c, gve_verify_xdp_configuration()",
        2032,
        "rx {count} tx {count}",
        f"{DISABLE_LRO}, and ethtool -G {{name}} tcp-data-split off rx-buf-len 2048",
    ),
    "hv_netvsc": Limits("netvsc_bpf.c, netvsc_xdp_set()", 3506, undetectable=DISABLE_LRO),
    "i40e": Limits("i40e_xdp_setup() in Linux 6.1", 3046, is_mtu_lifted=True),
    "ice": Limits("ice_xdp_setup_prog() in Linux 6.1", 3046, is_mtu_lifted=True),
    "igb": Limits("igb_main.c, igb_xdp_setup()", 3046),
    "igc": Limits("igc_xdp.c, igc_xdp_set_prog()", 1500),
    "ixgbe": Limits(
        "ixgbe_main.c, ixgbe_xdp_setup()",
        3050,
        undetectable="echo 0 > /sys/class/net/{name}/device/sriov_numvfs, "
        "and ethtool -K {name} lro off",
    ),
    "ixgbevf": Limits("ixgbevf_main.c, ixgbevf_xdp_setup()", 3050),
    "mana": Limits("mana_bpf.c, mana_xdp_set()", 3506),
    "mlx5_core": Limits("en_main.c, mlx5e_xdp_allowed()", undetectable=DISABLE_LRO),
    "sfc": Limits("efx_xdp_max_mtu() in Linux 6.1", 3530),
    "veth": Limits("veth.c, veth_xdp_set()"),
    "virtio_net": Limits(
        "virtio_net.c, virtnet_xdp_set()",
        undetectable="on the hypervisor, set guest_tso4=off,guest_tso6=off,guest_ecn=off,"
        "guest_ufo=off,guest_csum=off,guest_uso4=off,guest_uso6=off for the virtio-net device",
    ),
    "vmxnet3": Limits("vmxnet3_xdp.c, vmxnet3_xdp_set()", 3494),
}
"""The key is the driver name. README.md in this folder describes each limit."""

SMALL_PAGE: Final = 4096
MTU_FOLLOWS_PAGE_SIZE: Final = frozenset({"ena", "hv_netvsc", "mana", "sfc", "vmxnet3"})
"""Drivers whose largest MTU is what fits into a page. With larger pages, jumbo frames fit.

Source: ENA_XDP_MAX_MTU, netvsc_xdp_set(), MANA_XDP_MTU_MAX and VMXNET3_XDP_MAX_MTU in Linux
6.12, and efx_xdp_max_mtu() in Linux 6.1."""

MLX5_LINEAR_MTU: Final = 3498
"""Above this MTU, a frame does not fit into one page of 4 KiB.

With striding receive queues, which are the default, mlx5 then refuses the program before Linux 6.4
(mlx5e_params_validate_xdp()). Later releases give it an empty first buffer
(mlx5e_skb_from_cqe_mpwrq_nonlinear()), into which it can pull the headers from Linux 6.18 on."""
PULLS_HEADERS_SINCE: Final = (6, 18)
STRIDING: Final = "rx_striding_rq"

QUEUE_FOR_EACH_CPU: Final[Mapping[str, str]] = {
    "bnxt_en": "ethtool -L {name} combined N, with a smaller N",
    "ice": "ethtool -L {name} combined N, with a smaller N",
    "ixgbe": "",
}
"""Drivers that fail with ENOMEM if they have too few TX queues left for XDP.

bnxt_en needs one for each RX queue, and the others one for each CPU.

The value is the command that frees some queues. ixgbe has no such command, and is limited to 128
queues.

Source: bnxt_xdp_set(), ice_xdp_setup_prog() and ixgbe_xdp_setup() in Linux 7.3."""


def obstacles(
    link: Link, ports: Sequence[Link] = (), *, was_refused: bool = False
) -> tuple[str, ...]:
    """Returns the commands that are known to be required before the driver accepts native XDP.

    Args:
        ports: The result of `xdp_ports`. Their MTU is set through `link`.
        was_refused: Whether the driver has refused native XDP with its present settings.
    """
    devices = (link, *ports)
    found = []
    if 0 < (mtu := largest_mtu(devices, was_refused=was_refused)) < link.mtu:
        found.append(f"ip link set dev {quote(link.name)} mtu {mtu}")
    for device in devices:
        limits, half = LIMITS.get(device.kind or ""), device.max_queues // 2
        if limits and limits.half_of_queues and 0 < half < max(device.rx_queues, device.tx_queues):
            found.append(
                f"ethtool -L {quote(device.name)} {limits.half_of_queues.format(count=half)}"
            )
    return tuple(found)


def would_crash(devices: Sequence[Link], cpus: int) -> str:
    """Returns why a native program must not be attached to these devices, or "".

    With more queues than possible CPUs, virtnet_xdp_get_sq() assumes that each CPU has an extra
    queue for XDP_TX. If the device had too few left, it reads beyond its array (Linux 7.3).

    Args:
        devices: Devices without a program, because the extra queues would count as used.
    """
    for device in devices:
        if (
            device.kind == "virtio_net"
            and (most := max(cpus, device.max_queues - cpus)) < device.rx_queues
        ):
            return (
                f"virtio_net would crash the kernel in native mode, because {device.name} has no "
                "queues left for XDP; to enable it: "
                f"ethtool -L {quote(device.name)} combined {most}"
            )
    return ""


def largest_mtu(devices: Sequence[Link], *, was_refused: bool = False) -> int:
    """Returns the largest MTU with which all devices accept native XDP, or 0 for no known limit."""
    kinds = {device.kind or "" for device in devices}
    if mmap.PAGESIZE > SMALL_PAGE:
        kinds -= MTU_FOLLOWS_PAGE_SIZE
    rows = [LIMITS[kind] for kind in kinds & LIMITS.keys()]
    mtus = [row.mtu for row in rows if row.mtu and (was_refused or not row.is_mtu_lifted)]
    return min(mtus, default=0)


def disable_striding(device: Link) -> str:
    """Returns the command that mlx5 needs above MLX5_LINEAR_MTU, or "" for any other device."""
    if device.kind != "mlx5_core" or device.mtu <= MLX5_LINEAR_MTU or mmap.PAGESIZE > SMALL_PAGE:
        return ""
    return f"ethtool --set-priv-flags {quote(device.name)} {STRIDING} off"


def reveal_headers(device: Link) -> str:
    """Returns the command that a device needs if it now leaves the first buffer empty, or ""."""
    command = disable_striding(device)
    return command if command and netlink.private_flags(device.name).get(STRIDING) else ""


def remedy(link: Link, code: int = 0, ports: Sequence[Link] = ()) -> str:
    """Returns the commands that enable native XDP after a refusal, or "" if none are known.

    Args:
        code: The errno that the driver returned, or 0 if it is unknown.
        ports: The result of `xdp_ports`.
    """
    devices = (link, *ports)
    short = [
        device for device in devices if code == errno.ENOMEM and device.kind in QUEUE_FOR_EACH_CPU
    ]
    if short:
        commands = [
            QUEUE_FOR_EACH_CPU[device.kind or ""].format(name=quote(device.name))
            for device in short
        ]
    elif link.kind == "veth" and code != errno.ERANGE:  # ERANGE is about the peer's MTU.
        peer = veth_peer_of(link)
        commands = [f"{peer.command}ethtool -L {quote(peer.name)} tx {link.rx_queues}"]
    else:
        commands = list(obstacles(link, ports, was_refused=True)) or [
            command
            for device in devices
            for command in (disable_striding(device), _undetectable(device))
        ]
    return ", and ".join(filter(None, commands))


def _undetectable(device: Link) -> str:
    limits = LIMITS.get(device.kind or "")
    return limits.undetectable.format(name=quote(device.name)) if limits else ""


def first_start_warnings(interface: Link) -> list[str]:
    """Returns a sentence for each link that will go down when the agent first attaches natively."""
    device = device_of(interface)
    ports = xdp_ports(device)
    return [
        f"Start the agent on one host at a time: {warning}."
        for link in (() if obstacles(device, ports) else (device, *ports))
        if (warning := resets_link(link))
    ]


def why_refused(link: Link, program_fd: int, code: int) -> str:
    """Returns a message for the operator with the driver's reason to refuse, and a remedy.

    Args:
        program_fd: The descriptor of the program that the driver refused in native mode.
        code: The errno that the driver returned.
    """
    reason = native_refusal(link.index, program_fd) or os.strerror(code)
    message = f"{link.kind or 'the driver'} refuses native XDP on {link.name}: {reason}"
    if needs := lacks_native(link.kind, os.uname().release, offers(link.index, XDP_BASIC)):
        return f"{message}; it needs {needs}"
    commands = remedy(link, code, xdp_ports(link))
    return f"{message}; to enable it: {commands}" if commands else message
