# SPDX-License-Identifier: BSD-2-Clause
"""Tests joining the flood group while the kernel still has memberships of deleted interfaces."""

from __future__ import annotations

import socket
from collections.abc import Callable
from ipaddress import IPv4Address

import pytest

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from tests.kernel.namespaces import Namespace

GROUP = IPv4Address("239.192.7.2")


def recreate_interface(space: Namespace, options: str = "") -> int:
    """Creates the device d0 without addresses, replacing any old one, and returns its index."""
    if "d0" in space.ip("-br link show"):
        space.ip("link del d0")
    space.ip(f"link add d0 {options} type veth peer name d1")
    space.ip("link set d0 up")
    return int(space.run(socket.if_nametoindex, "d0"))


def test_stale_membership_with_the_same_index_does_not_block_the_join(
    netns: Callable[[str], Namespace],
) -> None:
    space = netns("a")
    for _ in range(25):
        space.run(netlink.join_group_address, recreate_interface(space, "index 90"), GROUP)
        assert str(GROUP) in space.ip("maddr show dev d0")


def test_too_many_stale_memberships_are_reported_with_a_remedy(
    netns: Callable[[str], Namespace],
) -> None:
    space = netns("a")
    space.exec("sysctl -qw net.ipv4.igmp_max_memberships=1")
    space.run(netlink.join_group_address, recreate_interface(space), GROUP)
    index = recreate_interface(space)
    with pytest.raises(HostError, match=r"raise sysctl net\.ipv4\.igmp_max_memberships"):
        space.run(netlink.join_group_address, index, GROUP)
    space.exec("sysctl -qw net.ipv4.igmp_max_memberships=20")
    space.run(netlink.join_group_address, index, GROUP)
    assert str(GROUP) in space.ip("maddr show dev d0")
