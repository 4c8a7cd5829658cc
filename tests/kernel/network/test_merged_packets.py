# SPDX-License-Identifier: BSD-2-Clause
"""Tests which devices the remedy for lost merged packets names."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from pyxdp_gossip.agent.health.host_checks import merging_devices
from pyxdp_gossip.linux import netlink
from tests.kernel.namespaces import Namespace

MakeNamespace = Callable[[str], Namespace]


def test_remedy_names_the_lowest_devices_except_below_hv_netvsc(netns: MakeNamespace) -> None:
    place = netns("l")
    for words in (
        "add br0 type bridge", "add a0 type veth peer name a1", "add b0 type veth peer name b1",
        "set a0 master br0", "set b0 master br0", "add mac0 link br0 type macvlan",
    ):  # fmt: skip
        place.ip(f"link {words}")

    def named(name: str, kind: str = "") -> list[str]:
        device = netlink.link(name)
        return merging_devices(replace(device, kind=kind or device.kind))

    assert place.run(named, "mac0") == place.run(named, "br0") == ["a0", "b0"]
    assert place.run(named, "a0") == ["a0"]
    assert place.run(named, "br0", "hv_netvsc") == ["br0"]
