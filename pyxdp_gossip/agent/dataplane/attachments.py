# SPDX-License-Identifier: BSD-2-Clause
"""Attaches the data path's programs to the interfaces and the cgroup, and detaches them again."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane import detach
from pyxdp_gossip.agent.dataplane.maps import uplink_maps
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.programs import link_pins, sent_resets, tc
from pyxdp_gossip.agent.dataplane.programs.dispatcher_slot import DispatcherSlot
from pyxdp_gossip.agent.dataplane.programs.entry import EntryLink
from pyxdp_gossip.agent.dataplane.programs.link_pins import XdpAttachment
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.agent.dataplane.xdp_program import XdpProgram
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links, mounts
from pyxdp_gossip.linux.bpf.links import PinnedLink
from pyxdp_gossip.linux.netlink.flood_group import FloodGroup
from pyxdp_gossip.linux.netlink.socket import NoModuleError


@dataclass(slots=True)
class Attached:
    """The attachments on one uplink, recorded as this process makes them.

    Attributes:
        mode: The XDP attach mode, "native" or "skb". It is "" until the program is attached.
        refused_native: The reason why the program fell back from native to generic mode, or "".
        tc_links: The tc programs that are wanted, each with its link, or with None without tcx.
        kind: The device's driver or link type, such as "bridge".
        flood_group: The interface's membership, or None if there is no flood group.
        replaced_pins: If this process replaced the program of an agent with a different [host] id,
            that agent's pin folder. Otherwise None.
        missing_modules: The kernel modules for lack of which a tc filter is not attached, or "".
        ingress_error: The reason why the tc ingress program is needed but not attached, or "".
    """

    xdp: XdpAttachment | None = None
    mode: str = ""
    refused_native: str = ""
    tc_links: dict[tc.Hook, PinnedLink | None] = field(default_factory=dict)
    kind: str | None = None
    flood_group: FloodGroup | None = None
    replaced_pins: Path | None = None
    missing_modules: str = ""
    ingress_error: str = ""

    @property
    def links(self) -> list[XdpAttachment | PinnedLink]:
        """The open links of the XDP and tc programs."""
        return [link for link in (self.xdp, *self.tc_links.values()) if link]

    @property
    def is_flooded_veth(self) -> bool:
        """Whether floods need the tc filter, which resets their packet type to PACKET_HOST.

        A veth classifies a flood as not addressed to this host before XDP rewrites the frame, and
        TCP would drop such a packet.
        """
        return self.kind == "veth" and self.flood_group is not None

    @property
    def is_dispatched(self) -> bool:
        """Whether the XDP program runs in libxdp's dispatcher, possibly with other programs."""
        return isinstance(self.xdp, DispatcherSlot)


class Attachments:
    """The attached programs of one host. They outlive the process, because their links are pinned.

    All methods must run in the host's network namespace.

    Args:
        joined_group: The previous agent's flood group, if it is known.

    Attributes:
        uncounted_resets: The reason why the host's resets are not counted, or "" if they are.
    """

    def __init__(
        self, settings: DataplaneSettings, maps: HostMaps, joined_group: Address | None = None
    ) -> None:
        self._config = settings.config
        self._joined_group = joined_group or settings.config.gossip.flood_group
        self._pins = settings.pins
        self._maps = maps
        self._program = XdpProgram(settings, maps)
        self._sockops: PinnedLink | None = None
        self.uncounted_resets = ""
        self._has_udp = any(service.protocol == "udp" for service in settings.services)
        self._split_secret = os.urandom(8)
        self._has_narrow_path = maps.slots.has_narrow_path
        self._attached: dict[int, Attached] = {}  # The key is the device's interface index.

    def for_uplink(self, uplink: Uplink) -> Attached:
        """Returns the attachments on an uplink. The caller must not modify the result."""
        return self._attached.get(uplink.device.index, Attached())

    def _links(self) -> list[XdpAttachment | PinnedLink]:
        held = [link for attached in self._attached.values() for link in attached.links]
        return [self._sockops, *held] if self._sockops else held

    # ---- Attaching ----

    def attach_sessions(self) -> None:
        """Attaches the sockops program to the cgroup, and detaches the previous agent's program."""
        pin, options = self._pins / "sockops", self._config.dataplane
        fd = self._maps.sessions.program_fd("xg_sessions")
        cgroup = options.cgroup or mounts.cgroup2_mount()
        old = PinnedLink.find(pin)
        self._sockops = links.attach_sockops(pin, fd, cgroup)
        # The new program gets its own link, because it may be on a different cgroup than the old
        # program. The old program is detached last, so that no socket event is missed in between.
        if old:
            old.detach()
        self._count_resets()

    def _count_resets(self) -> None:
        try:
            sent_resets.attach(self._pins, self._maps.by_name)
        except HostError as error:
            self.uncounted_resets = str(error)

    def attach_packets(self, uplink: Uplink) -> str:
        """Attaches the XDP program, or atomically replaces the previous agent's program.

        Returns:
            The attach mode, "native" or "skb".
        """
        device = uplink.device
        attached = self._attached.setdefault(device.index, Attached())
        if group := self._config.gossip.flood_group:
            attached.flood_group = attached.flood_group or FloodGroup(uplink.link.index, group)
            attached.flood_group.join()
        attached.missing_modules, attached.kind = "", device.kind
        try:
            self._attach_tc(device.index, tc.EGRESS)
            if attached.is_flooded_veth:
                self._attach_tc(device.index, tc.INGRESS)
        except NoModuleError as error:
            attached.missing_modules = error.modules
        self._set_vlan(uplink, links.attached_mode(device.index) or "native")
        # The old program is usually the previous agent's. This process may also have attached it,
        # in an earlier attempt in which the AF_XDP loops failed to start.
        old = attached.xdp or link_pins.link_on(self._pins, device.index)
        if old and self._program.replace(old):
            attached.xdp = old
            attached.mode = links.attached_mode(device.index) or "native"
            # Queues may have been added while no agent ran. In older kernels, a veth runs no
            # program on them until it gets a new one (veth_enable_range_safe()).
            if isinstance(old, EntryLink) and device.kind == "veth" and device.rx_queues > 1:
                self._program.renew(old)
        else:
            attached.xdp = None
            if old:
                old.remove()
            attached.replaced_pins = detach.detach_other(self._pins, device.index)
            attached.xdp, attached.mode, attached.refused_native = self._program.attach(device)
        self._set_vlan(uplink, attached.mode)
        self._set_segmentation(device.index, attached)
        return attached.mode

    def follow_path_mtus(self) -> None:
        """Attaches or detaches the tc filter, which cuts segments while any path is narrow."""
        if self._has_narrow_path != self._maps.slots.has_narrow_path:
            self._has_narrow_path = not self._has_narrow_path
            for index, attached in self._attached.items():
                if attached.mode:
                    self._set_segmentation(index, attached)

    def _set_segmentation(self, index: int, attached: Attached) -> None:
        """Lets the tc filter send merged and oversized packets (merged.h and oversized.h)."""
        may_be_oversized = self._has_narrow_path or self._has_udp or self._maps.tracks_udp
        attached.ingress_error = ""
        try:
            if attached.mode == "skb" or may_be_oversized:
                self._attach_tc(index, tc.INGRESS)
            elif not attached.is_flooded_veth:
                if link := attached.tc_links.pop(tc.INGRESS, None):
                    link.close()
                tc.INGRESS.detach(self._pins, index)
        except HostError as error:
            attached.ingress_error = str(error)
        uplinks = self._attached
        generic = [key for key, each in uplinks.items() if each.mode == "skb"]
        may_split = all(tc.INGRESS in each.tc_links for each in uplinks.values())
        uplink_maps.set_segmentation(
            self._maps.by_name,
            generic=generic,
            bridges=[key for key in generic if uplinks[key].kind == "bridge"],
            secret=self._split_secret if may_split else None,
            has_flooded_veth=any(
                each.is_flooded_veth and each.mode == "native" for each in uplinks.values()
            ),
        )

    def _attach_tc(self, index: int, hook: tc.Hook) -> None:
        """Attaches a tc program. If no setting needs the egress program, detaches it instead."""
        maps, tc_links = self._maps, self._attached[index].tc_links
        old = tc_links.get(hook)
        if hook is tc.INGRESS:
            tc_links[hook] = hook.attach(self._pins, index, maps.program_fd("xg_ingress"))
        elif maps.egress:
            tc_links[hook] = hook.attach(self._pins, index, maps.egress.program_fd("xg_answers"))
        else:
            hook.detach(self._pins, index)
        if old:
            old.close()

    def _set_vlan(self, uplink: Uplink, mode: str) -> None:
        is_only = len(self._config.host.uplinks) == 1
        uplink_maps.set_vlan(self._maps.by_name, uplink, mode, is_only=is_only)

    def detach_stale(self, uplinks: Sequence[Uplink]) -> None:
        """Detaches from the interfaces, and leaves the flood group, that are no longer in use."""
        wanted = {uplink.device.index for uplink in uplinks}
        for link in link_pins.links(self._pins):
            if link.ifindex in wanted:
                link.close()
            else:
                _clear(self._pins, link, self._joined_group)
        for index in tc.pinned_interfaces(self._pins) - wanted:  # These have been deleted.
            tc.detach(self._pins, index)
        if self._joined_group and self._joined_group != self._config.gossip.flood_group:
            for uplink in uplinks:
                netlink.leave_group_address(uplink.link.index, self._joined_group)
        self._joined_group = self._config.gossip.flood_group

    def renew_program(self, uplink: Uplink) -> None:
        """Replaces the entry program, so that the driver installs the new one on all queues.

        The replacement is needed after a driver has created new queues without the program.
        """
        if link := self.for_uplink(uplink).xdp:
            self._program.renew(link)

    def replace_programs(self) -> None:
        """Replaces the attached programs that read the session tables with the loaded ones.

        A program that another tool has detached is left to `reattach` and the `InterfaceMonitor`.
        """
        if self._sockops:
            self._sockops.replace(self._maps.sessions.program_fd("xg_sessions"))
        for attached in self._attached.values():
            if attached.xdp:
                self._program.replace(attached.xdp)

    def reattach(self) -> list[str]:
        """Restores the programs and pins that other tools removed.

        XDP programs are not reattached here, because the agent's `InterfaceMonitor` does that. The
        sockops program can be missing even if no tool detached it: the program is also lost when
        its cgroup is removed, as happens when the proxy's systemd service restarts.

        Returns:
            A description of each item that was missing.

        Raises:
            HostError: The kernel rejected a program or pin, or the cgroup does not exist yet.
        """
        found = []
        held = self._links()
        arrays = [link.array for link in held if isinstance(link, EntryLink)]
        pinned = [(holder, holder.pin) for holder in (*arrays, *held) if holder and holder.pin]
        missing = [(holder, pin) for holder, pin in pinned if not pin.exists()]
        for link, pin in missing:
            link.pin_at(pin)
        if missing:
            found.append("the pins of the BPF programs")
        if missing and self._sockops:
            self._count_resets()  # Removing the pins also detached the tracepoint programs.
        for index, attached in self._attached.items():
            for hook in attached.tc_links if netlink.link_exists(index) else ():
                position = hook.position(self._pins, index)
                if position != 0 and not hook.is_blocked(index):
                    self._attach_tc(index, hook)
                    found += [hook.description] if position is None else []
        if (lost := self._sockops) and not lost.is_attached:
            self.attach_sessions()
            lost.close()
            found.append("the sockops program")
        return found

    # ---- Programs of the previous agent ----

    def has_predecessor(self, uplinks: Iterable[Uplink]) -> bool:
        """Returns whether a crashed or killed agent's program is still attached to an uplink."""
        indexes = {uplink.device.index for uplink in uplinks}
        found = False
        for link in link_pins.links(self._pins):
            found |= link.ifindex in indexes
            link.close()
        return found

    def adopt_predecessor(self, uplink: Uplink) -> None:
        """Takes ownership of a crashed agent's attached program, so that `detach` removes it."""
        device, group = uplink.device, self._config.gossip.flood_group
        if self.for_uplink(uplink).xdp is None and (
            link := link_pins.link_on(self._pins, device.index)
        ):
            self._attached[device.index] = Attached(
                xdp=link,
                flood_group=FloodGroup(uplink.link.index, group) if group else None,
            )

    # ---- Detaching ----

    def is_on(self, uplink: Uplink) -> bool:
        """Returns False if the uplink's XDP program was on an interface that has been deleted."""
        link = self.for_uplink(uplink).xdp
        return link is None or link.ifindex == uplink.device.index

    def release_interface(self, uplink: Uplink) -> None:
        """Releases the links of a deleted interface, including those of a previous agent.

        The sockops program stays attached.
        """
        lost = self._attached.pop(uplink.device.index, Attached())
        tc.detach(self._pins, uplink.device.index)
        if lost.flood_group:
            lost.flood_group.close()
        for held in lost.links:
            held.remove()
        for link in link_pins.links(self._pins):
            if link.ifindex in (0, uplink.device.index):
                link.remove()
            else:
                link.close()

    def detach(self) -> None:
        """Detaches all programs and removes the pins of their links. Idempotent.

        Raises:
            HostError: libxdp failed to detach a program. Everything else has been detached.
        """
        by_index, self._attached = self._attached, {}
        sockops, self._sockops = self._sockops, None
        with contextlib.ExitStack() as cleanup:  # Every callback runs, even if another one raises.
            if sockops:
                cleanup.callback(sockops.remove)
                cleanup.callback(sent_resets.detach, self._pins)
            for index, attached in by_index.items():
                cleanup.callback(self._detach_device, index, attached)

    def _detach_device(self, index: int, attached: Attached) -> None:
        try:
            for link in attached.links:
                link.remove()
        finally:
            tc.detach(self._pins, index)
            if attached.flood_group:
                attached.flood_group.leave()

    def abandon(self) -> None:
        """Closes the links' descriptors. The programs stay attached after exit. Idempotent."""
        for link in self._links():
            link.close()
        for attached in self._attached.values():
            if attached.flood_group:
                attached.flood_group.close()
        self._sockops, self._attached = None, {}


def _clear(pins: Path, link: XdpAttachment, group: Address | None) -> None:
    """Removes a previous agent's XDP program, tc programs and flood group from an interface."""
    index = link.ifindex
    link.remove()
    if index:
        tc.detach(pins, index)
        if group:
            netlink.leave_group_address(index, group)
