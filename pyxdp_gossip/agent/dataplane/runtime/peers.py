# SPDX-License-Identifier: BSD-2-Clause
"""Sets how the programs reach the other hosts, and whose tunnel packets they accept."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyxdp_gossip.addresses import Address, packed16
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.template_slots import FLOOD
from pyxdp_gossip.agent.dataplane.runtime.program_config import ProgramConfig
from pyxdp_gossip.forward.templates import HeaderTemplate
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies, peer_struct


class PeerMaps:
    """Writes the header templates, the accepted peers and the destinations of floods.

    Args:
        addresses: The outer source address of each host that the maps already accept.
        on_template_changed: This is called after each change of a template.
    """

    def __init__(
        self,
        maps: HostMaps,
        config: ProgramConfig,
        addresses: dict[int, Address],
        on_template_changed: Callable[[], None],
    ) -> None:
        self._maps, self._config, self._addresses = maps, config, addresses
        self._on_template_changed = on_template_changed

    def add_foreign_mac(self, mac: bytes) -> None:
        """Records another host's 6-byte MAC address.

        The XDP program uses the address to recognize frames that are meant for that host, and only
        arrive here because a switch flooded them.
        """
        self._maps.by_name["other_macs"].update(mac + bytes(2), bytes(4))

    def set_flood_template(self, template: HeaderTemplate | None) -> None:
        """Sets the header template for flooding misses. None means that the group is unreachable.

        The template's source MAC is this host's own MAC address. This method therefore also sets it
        as the destination MAC of decapsulated strays.
        """
        self._maps.slots.put(FLOOD, self._maps.slots.write(template) if template else None)
        if template:
            self._config.set_own_mac(template.header[6:12])
        else:
            self._config.publish()
        self._on_template_changed()

    def set_template(self, host: int, template: HeaderTemplate | None) -> None:
        """Publishes a host's header template atomically. None means that there is no route."""
        slot = self._maps.slots.write(template) if template else None
        self._maps.owners.set_template(host, slot)
        self._maps.slots.put(host, slot)
        if host in self._config.copy_hosts:
            self._config.publish()
        self._on_template_changed()

    def set_flood_copies(self, hosts: Iterable[int], *, skips_group: bool = False) -> None:
        """Sets the hosts to which the AF_XDP loops (plane "xsk") send a unicast copy of each flood.

        `hosts` lists the hosts that the flood group does not reach, or all hosts if there is no
        flood group. With `skips_group`, floods are sent as if there were none.
        """
        config, copy_hosts = self._config, frozenset(hosts)
        if (copy_hosts, skips_group) != (config.copy_hosts, config.skips_group):
            config.copy_hosts, config.skips_group = copy_hosts, skips_group
            config.publish()

    def set_peer(self, host: int, address: Address, cookies: PeerCookies) -> None:
        """Accepts a host's tunnel packets from this outer source address."""
        old = self._addresses.get(host)
        if old is not None and old != address:
            self.drop_peer(host)
        self._maps.by_name["peers"].update(packed16(address), peer_struct(host, cookies).pack())
        # The machine at this address may have had a different host id before.
        self._addresses = {host: at for host, at in self._addresses.items() if at != address}
        self._addresses[host] = address

    def drop_peer(self, host: int) -> None:
        """Stops accepting a host's tunnel packets."""
        address = self._addresses.pop(host, None)
        if address is not None:
            self._maps.by_name["peers"].delete(packed16(address))
