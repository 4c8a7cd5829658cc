# SPDX-License-Identifier: BSD-2-Clause
"""Describes an interface on which this host receives the services' packets."""

from __future__ import annotations

from pyxdp_gossip.linux import netlink


class Uplink:
    """An interface that receives client traffic, identified by its name.

    Attributes:
        name: The configured name.
        link: The interface, as of its last lookup.
        device: The device that receives the frames and to which the programs are attached. If
            `link` is a VLAN interface, `device` is its parent. Otherwise the two are the same.
        latest: The interface with its present state, MTU and MAC address, if an agent follows them.

    Raises:
        HostError: No interface has this name.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.refresh()

    def refresh(self) -> None:
        """Looks up the interface by its name. Call this again after the interface was recreated.

        Raises:
            HostError: No interface has this name.
        """
        self.link = self.latest = netlink.link(self.name)
        self.device = netlink.device_of(self.link)
