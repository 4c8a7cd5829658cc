# SPDX-License-Identifier: BSD-2-Clause
"""Owns the life cycle of a host's BPF programs and maps: loading, attaching and detaching."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Self

from pyxdp_gossip._native import release_dead_queues
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.adoption.adoption import open_maps
from pyxdp_gossip.agent.dataplane.attachments import Attachments
from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.agent.dataplane.maps.pins import (
    MapPins,
    remove_folder,
    stamp_of,
    with_grown_tables,
)
from pyxdp_gossip.agent.dataplane.maps.services import (
    assign_slots,
    gone_vips,
    read_services,
    write_services,
)
from pyxdp_gossip.agent.dataplane.programs import link_pins, next_program
from pyxdp_gossip.agent.dataplane.runtime.peers import PeerMaps
from pyxdp_gossip.agent.dataplane.runtime.program_config import ProgramConfig
from pyxdp_gossip.agent.dataplane.runtime.queries import Queries
from pyxdp_gossip.agent.dataplane.runtime.reports import ProgramReports
from pyxdp_gossip.agent.dataplane.runtime.xsk_control import XskControl
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.dataplane.table_growth import TableGrowth
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.forwarder import unpack_services
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.session import Service

# Clearing a slot takes several system calls, after each of which another thread may hold the GIL.
SLOTS_PER_STEP = 32


class Dataplane:
    """The programs, maps, tables and links of one host. Not thread-safe.

    The constructor loads the programs, and adopts the previous agent's maps if possible.
    `attachments.attach_sessions()` and `attach_packets()` attach the programs, `detach()` detaches
    them, and `close()` frees the process's resources. If the process dies before `detach()`, the
    programs stay attached until the next agent replaces them. All methods use the calling thread's
    network namespace.

    Attributes:
        settings: The settings, including the current services. These keep the slots that the
            previous agent gave them.
        uplinks: The interfaces on which the services' packets arrive. Usually there is one.
        maps: The maps that the programs read and write.
        attachments, program_config, peers, xsk, reports, queries: The parts for the other jobs.
        owners, table4, table6, socket_events, packet_events: Shortcuts to attributes of `maps`.
        adopted: Whether the previous agent's tables were adopted, along with the header templates.
        adopted_hosts: The previous agent's peers, which are taken over in a rebuild too.
        rebuilt_because: The reason why a previous agent's tables could not be adopted, or "".
        growth: The growth of a session table that is in progress, or None.
        gone_vips: The VIPs whose sessions this host does not claim, because they are not local.
        failing: The UDP services whose clients this host releases, because their check fails.
        forwarded: The services for which a program's forwarder has opened sockets.

    Raises:
        HostError: A privilege, kernel feature, interface or file system is missing.
    """

    def __init__(self, settings: DataplaneSettings) -> None:
        self.settings = settings = with_grown_tables(settings)
        self.uplinks: Sequence[Uplink] = [Uplink(name) for name in settings.config.host.uplinks]
        mounts.ensure_bpffs(settings.pins)
        self._pins = MapPins(settings.pins, stamp_of(settings))
        with contextlib.ExitStack() as undo:
            undo.callback(self._remove_pins)
            self.maps, adoption = open_maps(settings, self._pins)
            undo.callback(self.maps.close)
            self.owners = self.maps.owners
            self.table4 = self.maps.table4
            self.table6 = self.maps.table6
            self.socket_events = self.maps.socket_events
            self.packet_events = self.maps.packet_events
            self.adopted = adoption.adopted
            self.adopted_hosts = adoption.hosts
            self.rebuilt_because = adoption.rebuilt_because
            self.growth: TableGrowth | None = None
            self.gone_vips = gone_vips(self.maps.services)
            self.failing: frozenset[Service] = frozenset()
            self.forwarded: frozenset[Service] = frozenset()
            self.attachments = Attachments(settings, self.maps, adoption.flood_group)
            maps, uplinks = self.maps, self.uplinks
            addresses = {adopted.host: adopted.address for adopted in adoption.hosts}
            self.program_config = config = ProgramConfig(settings, maps, uplinks, addresses)
            self.peers = PeerMaps(maps, config, addresses, self.attachments.follow_path_mtus)
            self.xsk = XskControl(settings, maps, uplinks, self.attachments, config)
            self.reports = ProgramReports(lambda: self.settings, maps)
            self.queries = Queries(lambda: self.settings, maps, uplinks, config)
            self._last_slot = max(settings.services.values(), default=-1)
            self._write_services()
            udp_maps.copy_resized(settings, self.maps.by_name)
            if self.adopted:
                # A UDP map whose size has changed was recreated, and so needs a new pin.
                self._pins.pin(udp_maps.NAMES, self.maps.by_name)
            else:
                self._pins.replace_all(self.maps.by_name)
            undo.pop_all()

    def _write_services(self) -> None:
        """Writes the services. Those that the previous agent had keep their slots."""
        wanted, before = self.settings.services, unpack_services(read_services(self.maps.services))
        if not before:
            write_services(self.maps.services, self.settings.by_slot)
            return
        self._last_slot = max(before)
        self.settings = replace(
            self.settings, services={service: n for n, service in before.items()}
        )
        self.change_services(wanted)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.detach()
        self.close()

    def close(self) -> None:
        """Frees this process's resources, and leaves the programs attached. Idempotent."""
        self.abandon()
        self.xsk.close()
        if self.growth:
            self.growth.close()
        self.maps.close()

    # ---- Attaching and detaching ----

    def attach_packets(self, uplink: Uplink | None = None, *, is_stepwise: bool = False) -> str:
        """Attaches the XDP program, or replaces the previous agent's, and starts the AF_XDP loops.

        Args:
            uplink: The uplink to attach to, or None for all uplinks.
            is_stepwise: The same as in `XskControl.start`.

        Returns:
            The attach mode of the first uplink, "native" or "skb".
        """
        for target in (uplink,) if uplink else self.uplinks:
            self.xsk.prepare_attach(target)
        self.attach_program(uplink)
        if self.xsk.is_wanted:
            self.xsk.start(is_stepwise=is_stepwise)
        return self.mode

    def attach_program(self, uplink: Uplink | None = None) -> str:
        """Attaches the XDP program, but starts no AF_XDP loops. The program forwards by itself."""
        for target in (uplink,) if uplink else self.uplinks:
            self.attachments.attach_packets(target)
        self.attachments.detach_stale(self.uplinks)
        self._pins.write_stamp(self.maps.by_name)
        self._pin_next_program()
        release_dead_queues(self.maps.queues)  # The previous agent's loops died with its process.
        return self.mode

    def _pin_next_program(self) -> None:
        if self.settings.config.dataplane.next_program:
            next_program.pin_array(self.maps.by_name[next_program.NAME], self.settings.pins)
        else:
            next_program.unpin_array(self.settings.pins)  # The previous agent may have pinned one.

    def reattach(self) -> list[str]:
        """Restores the programs and pins that other tools removed, and lists what was missing.

        XDP programs are not reattached. `Attachments.reattach` has the details.
        """
        found = self.attachments.reattach()
        if self._pins.pin_missing(self.maps.by_name):
            self._pin_next_program()
            found.append("the pins of the BPF maps")
        return found

    def detach(self) -> None:
        """Detaches all programs from the interfaces and the cgroup, and unpins them. Idempotent."""
        # The AF_XDP sockets are closed before the XDP program is detached. The reverse order has
        # crashed kernels.
        self.xsk.stop()
        try:
            self.attachments.detach()
        finally:
            self._remove_pins()

    def _remove_pins(self) -> None:
        """Removes the pins. If an XDP program is still attached, the maps stay pinned.

        The next agent can then adopt the maps, or at least copy their peers and sessions.
        """
        if not link_pins.pin_paths(self.settings.pins):
            self._pins.remove()
            next_program.unpin_array(self.settings.pins)
        remove_folder(self.settings.pins)

    def abandon(self) -> None:
        """Stops the loops, but leaves the programs attached after this process exits.

        The XDP program then forwards packets by itself. A later `detach` does nothing.
        """
        self.xsk.stop()
        self.attachments.abandon()

    @property
    def has_predecessor(self) -> bool:
        """Whether a crashed or killed agent's program is still attached to an uplink."""
        return self.attachments.has_predecessor(self.uplinks)

    def adopt_predecessor(self) -> None:
        """Takes ownership of a crashed agent's attached programs, so that `detach` removes them."""
        for uplink in self.uplinks:
            self.attachments.adopt_predecessor(uplink)

    @property
    def mode(self) -> str:
        """The XDP attach mode of the first uplink: "native", "skb", or "" before attaching."""
        return self.attachments.for_uplink(self.uplinks[0]).mode

    @property
    def forwarding(self) -> str:
        """What sends the strays: loops in mode "zero-copy", "copy" or "skb", or else "xdp"."""
        return "xdp" if self.program_config.stands_by else self.xsk.mode

    # ---- Interfaces ----

    def uplink_at(self, index: int) -> Uplink | None:
        """Returns the uplink whose interface has this index, or None."""
        return next((uplink for uplink in self.uplinks if uplink.link.index == index), None)

    def has_interface(self, uplink: Uplink) -> bool:
        """Returns whether the interface exists and was not replaced by one with the same index."""
        return netlink.link_exists(uplink.link.index) and self.attachments.is_on(uplink)

    def release_interface(self, uplink: Uplink) -> None:
        """Stops the loops and releases the links of a deleted interface.

        This includes the link of a previous agent's program. The sockops program stays attached.
        """
        self.xsk.stop(waits=False)
        self.attachments.release_interface(uplink)

    # ---- Services and tables ----

    def prepare_services(self, services: Collection[Service]) -> None:
        """Loads the programs that these services need, but changes no service.

        Raises:
            HostError: The kernel rejected the programs for a first UDP service.
        """
        settings = replace(self.settings, services=dict.fromkeys(services, 0))
        if udp_maps.is_needed(settings) and not self.maps.tracks_udp:
            self._enable_udp(settings)

    def change_services(
        self, services: Collection[Service], pause: Callable[[], None] = lambda: None
    ) -> None:
        """Replaces the services without interrupting traffic. A service that stays keeps its slot.

        The session tables are not changed, so the caller must remove the entries of freed slots.

        Args:
            pause: Is called repeatedly before any service changes.

        Raises:
            HostError: The kernel rejected the programs for a first UDP service.
        """
        self.prepare_services(services)
        before = self.settings.services
        slots = assign_slots(services, before, self._last_slot)
        settings = replace(self.settings, services=slots)
        added = [slot for service, slot in slots.items() if service not in before]
        self._last_slot = added[-1] if added else self._last_slot
        for start in range(0, len(added), SLOTS_PER_STEP):
            self.maps.clear_counters(added[start : start + SLOTS_PER_STEP])
            pause()
        states = self.gone_vips, self.failing, self.forwarded
        write_services(self.maps.services, settings.by_slot, *states, pause)
        self.maps.outcomes.drop_marks(
            {before[service] for service in before if service not in slots}
        )
        self.settings = replace(self.settings, services=slots)

    def set_unusable(self, gone_vips: frozenset[Address], failing: frozenset[Service]) -> None:
        """Sets the attributes of these names, so that the services' strays are refused."""
        self.gone_vips, self.failing = gone_vips, failing
        self._publish_services()

    def set_forwarded(self, services: frozenset[Service]) -> None:
        """Sets the services whose SYNs go to a forwarder when the XDP program passes them."""
        self.forwarded = services
        self._publish_services()

    def _publish_services(self) -> None:
        states = self.gone_vips, self.failing, self.forwarded
        write_services(self.maps.services, self.settings.by_slot, *states)

    def begin_growth(self, family: int, buckets: int) -> None:
        """Starts to enlarge a session table. Call `continue_growth` until it returns True."""

        def replace_programs() -> None:
            self.settings = replace(self.settings, grown={**self.settings.grown, family: buckets})
            self.attachments.replace_programs()
            self._pins.resize(stamp_of(self.settings), self.maps.by_name)

        self.growth = TableGrowth(self.maps, family, buckets, replace_programs)

    def continue_growth(self) -> bool:
        """Does one step of the growth, and returns whether none is in progress any more.

        Raises:
            HostError: The kernel refused the memory or a program. The tables remain usable.
        """
        try:
            if self.growth and self.growth.step():
                self.growth = None
        except HostError:
            if self.growth and not self.growth.has_begun_copying:
                self.growth.close()
                self.growth = None
            raise
        return self.growth is None

    def _enable_udp(self, settings: DataplaneSettings) -> None:
        """Replaces the XDP program with one that has large UDP maps, and adds the tc program."""
        while not self.continue_growth():
            pass  # The programs that a growth has loaded use the present UDP maps.
        self.maps.enable_udp(settings)
        self._pins.pin(udp_maps.NAMES, self.maps.by_name)
        for uplink in self.uplinks:
            if self.attachments.for_uplink(uplink).xdp:
                self.attachments.attach_packets(uplink)
