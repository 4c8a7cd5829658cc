# SPDX-License-Identifier: BSD-2-Clause
"""Writes the maps that describe the uplinks to the programs: their VLANs and XDP modes."""

from __future__ import annotations

import sys
from array import array
from collections.abc import Mapping, Sequence
from typing import Final

from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.linux.drivers.quirks import removes_tags

VLAN_KEPT: Final = 0x10000  # XG_VLAN_KEPT of csrc/bpf/lib/vlan.h


def set_vlan(maps: Mapping[str, BpfMap], uplink: Uplink, mode: str, *, is_only: bool) -> None:
    """Sets how the XDP program tags what it sends, if a received frame has no VLAN tag.

    Args:
        mode: The XDP attach mode, "native" or "skb".
        is_only: Whether the host has no other uplink.
    """
    vlan = uplink.link.vlan
    if vlan is not None and mode != "native":
        vlan = vlan + VLAN_KEPT if removes_tags(uplink.device) else None
    key = (0 if is_only else uplink.device.index).to_bytes(4, sys.byteorder)
    if vlan is None:
        maps["uplink_vlans"].delete(key)
    else:
        maps["uplink_vlans"].update(key, vlan.to_bytes(4, sys.byteorder))


def set_segmentation(
    maps: Mapping[str, BpfMap],
    *,
    generic: Sequence[int],
    bridges: Sequence[int],
    secret: bytes | None,
    has_flooded_veth: bool,
) -> None:
    """Sets which packets the XDP program leaves to the tc filter (merged.h and oversized.h).

    Args:
        generic: The indexes of the devices on which the XDP program runs in generic mode.
        bridges: The indexes of the bridges among them.
        secret: 8 random bytes, or None if an uplink lacks the tc filter.
        has_flooded_veth: Whether a veth in native mode is in the flood group.
    """
    devices = maps["generic_devices"]
    lists = (array("I", indexes).tobytes() for indexes in (generic, bridges))
    rest = (secret or bytes(8)) + array("Q", (has_flooded_veth, 0)).tobytes()
    size = (devices.value_size - len(rest)) // 2
    devices.update(bytes(4), b"".join(packed.ljust(size, b"\0") for packed in lists) + rest)
