# SPDX-License-Identifier: BSD-2-Clause
"""Lists the first kernel in which each driver supports native XDP, multi-buffer and zero-copy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyxdp_gossip.linux.drivers.quirks import release


class Since(NamedTuple):
    """The first Linux release with each feature, or "" if no release is known to have it."""

    native: str
    multi_buffer: str = ""
    zero_copy: str = ""


DRIVERS: Final[Mapping[str, Since]] = {
    "atlantic": Since("5.19", "5.19"),
    "bnxt_en": Since("4.11", "5.19"),
    "bond": Since("5.15"),
    "ena": Since("5.6"),
    "fsl_dpaa2_eth": Since("5.0", "", "6.2"),
    "fbnic": Since("7.3"),
    "fec": Since("6.2"),
    "fsl_enetc": Since("5.13", "7.3"),
    "gve": Since("6.4", "", "6.4"),
    "hv_netvsc": Since("5.6"),
    "i40e": Since("4.13", "6.4", "4.20"),
    "ice": Since("5.5", "6.3", "5.5"),
    "idpf": Since("7.3"),
    "igb": Since("5.10", "", "6.14"),
    "igc": Since("5.13", "", "5.14"),
    "ionic": Since("6.9", "6.9"),
    "ixgbe": Since("4.12", "", "4.20"),
    "ixgbevf": Since("4.17"),
    "mana": Since("5.17"),
    "mlx4_en": Since("4.8"),
    "mlx5_core": Since("4.9", "6.4", "5.3"),
    "mvneta": Since("5.5", "5.18"),
    "mvpp2": Since("5.9"),
    "nfp": Since("4.10", "", "5.18"),
    "qede": Since("4.10"),
    "rvu_nicpf": Since("5.16"),
    "sfc": Since("5.5"),
    "st_gmac": Since("5.13", "", "5.13"),
    "tsnep": Since("6.3", "", "6.4"),
    "tun": Since("4.14"),
    "veth": Since("4.19", "5.18"),
    "vif": Since("5.9"),
    "virtio_net": Since("4.10", "6.3", "6.13"),
    "vmxnet3": Since("6.6"),
}
"""The key is the driver name that ethtool shows, or the kind of a virtual link.

The table is only used to explain a missing feature. Actual support is queried from the kernel.
The tests confirm the entries of veth and virtio_net. mlx5 has had multi-buffer support since 5.18,
but only with its legacy receive queues.

Source: the "Driver support" table of BPF_PROG_TYPE_XDP in the eBPF documentation, which ends at
Linux 6.10. Later entries are from the source of Linux 7.3."""


def lacks_native(driver: str | None, kernel: str, is_offered: bool | None) -> str:
    """Returns what a device needs for native XDP if no setting can enable it, otherwise "".

    Args:
        is_offered: The driver's feature bit for native XDP, or None if the kernel has none.
    """
    known = DRIVERS.get(driver or "")
    if is_offered or known is None:
        return ""
    # This bit depends on the queue format alone (gve_set_netdev_xdp_features() in Linux 6.12).
    if driver == "gve" and is_offered is False:
        return "a machine type with the queue format GQI-QPL, or a newer kernel"
    if release(known.native) > release(kernel):
        return f"the {driver} driver of Linux {known.native} or newer"
    return ""


def needed_for(feature: str, driver: str | None, remedy: str = "") -> str:
    """Returns the requirement for a missing feature, worded to complete the phrase "needs ...".

    Args:
        feature: The name of a field of `Since`.
        driver: The device's driver.
        remedy: The command to suggest if this driver supports the feature, or "".
    """
    known = DRIVERS.get(driver or "")
    since: str = getattr(known, feature) if known else ""
    if since:
        return remedy or (
            f"the {driver} driver of Linux {since} or newer, or different device settings"
        )
    have = sorted(name for name, driver in DRIVERS.items() if getattr(driver, feature))
    return (
        f"one of these drivers: {', '.join(have)}" if feature == "zero_copy" else "another driver"
    )
