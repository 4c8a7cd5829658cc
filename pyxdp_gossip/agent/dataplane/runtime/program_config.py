# SPDX-License-Identifier: BSD-2-Clause
"""Publishes the configuration that the BPF programs read (`struct xg_config`)."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from pyxdp_gossip._native import NO_TEMPLATE, FloodList
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.template_slots import FLOOD
from pyxdp_gossip.agent.dataplane.settings import (
    LOOPS_SEND,
    LOOPS_STAND_BY,
    DataplaneSettings,
    config_for_programs,
    fitted_mtu,
)
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.linux import netlink


class ProgramConfig:
    """The parts of the programs' configuration that change while they run.

    Attributes:
        copy_hosts: The hosts that get a unicast copy of each flood. Call `publish` after a change.
        skips_group: Whether the flood group reaches no host. Call `publish` after a change.
        flood: The destinations of a flood, for the AF_XDP loops.
        forwarding: The last published `XskControl.mode`.
        stands_by: Whether the loops get only what the XDP program cannot send.
        path_mtu: The MTU of the narrowest path from a peer, or None. It starts with the previous
            agent's value, so that a restart does not raise the MSS.
    """

    def __init__(
        self,
        settings: DataplaneSettings,
        maps: HostMaps,
        uplinks: Sequence[Uplink],
        adopted_hosts: Collection[int],
    ) -> None:
        self._settings, self._maps, self._uplinks = settings, maps, uplinks
        has_group = settings.config.gossip.flood_group is not None
        self.copy_hosts = frozenset(() if has_group else adopted_hosts)
        self.skips_group = False
        self.flood = FloodList()
        self.forwarding, self.stands_by = "xdp", False
        self.path_mtu = fitted_mtu(settings, maps.config) if adopted_hosts else None
        self._mac = uplinks[0].link.mac
        self._is_tracked = True
        self._detour = 0
        self._netns_cookie = netlink.netns_cookie()
        self.publish()

    def publish(self) -> None:
        """Writes the configuration, including the destinations of floods."""
        slots, uplinks, mode = self._maps.slots, self._uplinks, self.forwarding
        flood = None if self.skips_group else slots.get(FLOOD)
        copies = slots.of_hosts(self.copy_hosts)
        mtu = min(uplink.latest.mtu for uplink in uplinks)
        self._maps.publish(
            config_for_programs(
                self._settings,
                netns_cookie=self._netns_cookie,
                flood_template=NO_TEMPLATE if flood is None else flood,
                # With several uplinks, the host has no single MAC address.
                mac=self._mac if len(uplinks) == 1 else bytes(6),
                copies=copies,
                mtu=min(mtu, self.path_mtu or mtu),
                has_loops=0 if mode == "xdp" else LOOPS_STAND_BY if self.stands_by else LOOPS_SEND,
                is_tracked=self._is_tracked,
            )._replace(detour=self._detour)
        )
        self.flood.set(flood, copies)

    def set_forwarding(self, mode: str, *, stands_by: bool = False) -> None:
        """Updates the configuration if the first loop has started or the last one has ended."""
        if (mode, stands_by) != (self.forwarding, self.stands_by):
            self.forwarding, self.stands_by = mode, stands_by
            self.publish()

    def set_path_mtu(self, mtu: int | None) -> None:
        """Sets the MTU that `mss = "auto"` must fit in addition to that of the interfaces."""
        if mtu != self.path_mtu:
            self.path_mtu = mtu
            self.publish()

    def set_detour(self, host: int | None) -> None:
        """Sets the third host that gets the misses, and the strays of owners without a template."""
        self._detour = 0 if host is None else host + 1
        self.publish()

    def set_own_mac(self, mac: bytes) -> None:
        """Sets the 6-byte MAC address that is written to decapsulated packets as destination."""
        self._mac = mac
        self.publish()

    def set_tracked(self, is_tracked: bool) -> None:
        """Sets whether conntrack tracks any connection on this host.

        While conntrack tracks no connection, the programs skip their conntrack lookups. They rely
        on this flag only as long as the agent's heartbeat is recent.
        """
        if is_tracked != self._is_tracked:
            self._is_tracked = is_tracked
            self.publish()
