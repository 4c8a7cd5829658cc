# SPDX-License-Identifier: BSD-2-Clause
"""Gives the agent one API for its host's BPF programs and maps."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Self

from pyxdp_gossip import netlink
from pyxdp_gossip._native import FloodList, release_dead_queues
from pyxdp_gossip.afxdp.guest import SLOT, Loan
from pyxdp_gossip.bpf import mounts
from pyxdp_gossip.dataplane.attachments import Attached, Attachments
from pyxdp_gossip.dataplane.drivers.zero_copy_faults import DROPS_XDP_TX
from pyxdp_gossip.dataplane.live_explain import explain_live, kernel_view, live_forwarder
from pyxdp_gossip.dataplane.maps.adoption import open_maps
from pyxdp_gossip.dataplane.maps.counters import read_counters, read_service_counts
from pyxdp_gossip.dataplane.maps.outcomes import Outcomes, read_outcomes
from pyxdp_gossip.dataplane.maps.pins import MapPins, remove_folder, stamp_of, with_grown_tables
from pyxdp_gossip.dataplane.maps.services import (
    assign_slots,
    gone_vips,
    read_services,
    write_services,
)
from pyxdp_gossip.dataplane.maps.template_slots import FLOOD
from pyxdp_gossip.dataplane.programs import link_pins, next_program, udp_egress
from pyxdp_gossip.dataplane.programs.replay import replay
from pyxdp_gossip.dataplane.programs.socket_reader import read_sockets
from pyxdp_gossip.dataplane.settings import NO_TEMPLATE, DataplaneSettings, config_for_programs
from pyxdp_gossip.dataplane.table_growth import TableGrowth
from pyxdp_gossip.dataplane.uplink import Uplink
from pyxdp_gossip.dataplane.xsk_loops import XskLoops
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.explanation import Explanation
from pyxdp_gossip.forward.forwarder import Forwarder, unpack_services
from pyxdp_gossip.forward.stats import NAMES, Statistics
from pyxdp_gossip.forward.templates import HeaderTemplate
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies, peer_struct
from pyxdp_gossip.session import Address, KernelView, Service, packed16


class Dataplane:
    """The programs, maps, tables and links of one host. Not thread-safe.

    The constructor loads the programs, and adopts the previous agent's maps if possible.
    `attach_sessions()` and `attach_packets()` attach the programs, `detach()` detaches them, and
    `close()` frees the process's resources. If the process dies before `detach()`, the programs
    stay attached until the next agent replaces them. All methods use the calling thread's network
    namespace.

    Attributes:
        settings: The settings, including the current services. If the maps were adopted, the
            services have the slots that the previous agent gave them.
        uplinks: The interfaces on which the services' packets arrive. Usually there is one.
        maps: The maps that the programs read and write.
        owners, table4, table6, socket_events, packet_events: Shortcuts to attributes of `maps`.
        adopted: Whether the previous agent's tables were adopted, along with the header templates
            and peer entries of `adopted_hosts`.
        rebuilt_because: The reason why a previous agent's tables could not be adopted, or "".
        loops: The AF_XDP loops while they are wanted, otherwise None.
        growth: The growth of a session table that is in progress, or None.
        gone_vips: The VIPs whose sessions this host does not claim, because they are not local.
        failing: The UDP services whose clients this host releases, because their check fails.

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
            self.loops: XskLoops | None = None
            self.growth: TableGrowth | None = None
            self.gone_vips = gone_vips(self.maps.services)
            self.failing: frozenset[Service] = frozenset()
            self._loan: Loan | None = None
            self._attachments = Attachments(settings, self.maps)
            self._addresses = {one.host: one.address for one in adoption.hosts}
            has_group = settings.config.gossip.flood_group is not None
            self._flood_copy_hosts = frozenset() if has_group else frozenset(self._addresses)
            self._flood = FloodList()
            self._mac = self.link.mac
            self._is_tracked = True
            self._netns_cookie = netlink.netns_cookie()
            self._publish_config()
            self._last_slot = max(settings.services.values(), default=-1)
            if self.adopted:
                self._adopt_slots()
                # A UDP map whose size has changed was recreated, and so needs a new pin.
                self._pins.pin(udp_egress.NAMES, self.maps.by_name)
            else:
                write_services(self.maps.services, settings.by_slot)
                self._pins.replace_all(self.maps.by_name)
            undo.pop_all()

    def _adopt_slots(self) -> None:
        """Keeps each service in the slot that it has in the adopted tables."""
        wanted, before = self.settings.services, unpack_services(read_services(self.maps.services))
        self._last_slot = max(before, default=-1)
        self.settings = replace(self.settings, services={one: n for n, one in before.items()})
        self.change_services(wanted)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.detach()
        self.close()

    def close(self) -> None:
        """Frees this process's resources, and leaves the programs attached. Idempotent."""
        self.abandon()
        if self._loan:
            self._loan.close()
        if self.growth:
            self.growth.close()
        self.maps.close()

    # ---- Attaching and detaching ----

    def attach_sessions(self) -> None:
        """Attaches the sockops program, which reports every socket that opens afterwards."""
        self._attachments.attach_sessions()

    def attach_packets(self, uplink: Uplink | None = None, *, is_stepwise: bool = False) -> str:
        """Attaches the XDP program, or replaces the previous agent's, and starts the AF_XDP loops.

        Args:
            uplink: The uplink to attach to, or None for all uplinks.
            is_stepwise: The same as in `start_loops`.

        Returns:
            The attach mode of the first uplink, "native" or "skb".
        """
        # Another program may have borrowed the queues from the previous agent (see `follow_guest`).
        # Lend them again before any AF_XDP loop binds them.
        self._lend(uplink or self.uplinks[0])
        self.attach_program(uplink)
        if self._wants_loops:
            self.start_loops(is_stepwise=is_stepwise)
        return self.mode

    def attach_program(self, uplink: Uplink | None = None) -> str:
        """Attaches the XDP program, but starts no AF_XDP loops. The program forwards by itself."""
        for one in (uplink,) if uplink else self.uplinks:
            self._attachments.attach_packets(one)
        self._attachments.detach_stale(self.uplinks)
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
        found = self._attachments.reattach()
        if self._pins.pin_missing(self.maps.by_name):
            self._pin_next_program()
            found.append("the pins of the BPF maps")
        return found

    @property
    def _wants_loops(self) -> bool:
        """Whether AF_XDP loops should run.

        The loops only run on a host with a single uplink. A loop can only send through its socket's
        device, and with several uplinks the route to a host may use another device.
        """
        is_wanted = self.settings.config.dataplane.plane == "xsk" and len(self.uplinks) == 1
        return is_wanted and not self._loan

    def start_loops(self, *, is_stepwise: bool = False) -> None:
        """Starts the AF_XDP loops. The XDP program must already be attached.

        Args:
            is_stepwise: Whether the caller runs `check` several times a second, as the agent does.
                This call then starts only the first loops of a device with many queues, and a
                failure is left in `loops.missing` instead of being raised.

        Raises:
            HostError: The kernel rejected a socket, or a CPU is not available to this process.
        """
        self.stop_loops()
        vlan, device = self.attached_on(self.uplinks[0]).reply_vlan, self.device
        self.loops = loops = XskLoops(self.settings, self.maps, self._flood, self.mode, vlan)
        loops.follow(device, min(device.rx_queues, device.tx_queues))
        loops.open(is_stepwise=is_stepwise)
        if not is_stepwise and (missing := loops.missing) and not missing.is_inherent:
            self.stop_loops()
            raise HostError(missing.reason)
        self._publish_forwarding()

    def stop_loops(self) -> None:
        """Stops the AF_XDP loops after they have sent all pending frames. Idempotent."""
        loops, self.loops = self.loops, None
        if loops:
            loops.close()
            self._publish_forwarding()

    def follow_guest(self, uplink: Uplink) -> bool | None:
        """Lends the interface to a program that opens AF_XDP sockets, or takes it back.

        afxdp/guest.py describes the protocol.

        Returns:
            True if a loan has begun, False if one has ended, and otherwise None.
        """
        if self._loan is None:
            return self._lend(uplink) or None
        if not self._loan.has_ended:
            return None
        self._loan.close()
        self._loan = None
        self.maps.by_name[next_program.NAME].delete(SLOT)
        if not self._lend(uplink) and self._wants_loops:
            self.start_loops(is_stepwise=True)
        return False

    def _lend(self, uplink: Uplink) -> bool:
        """Lends the queues to a program that requests them (a guest). Returns whether it did."""
        loan = None if self._loan else Loan.requested_on(uplink.device.index)
        if loan is None:
            return False
        if self.settings.config.dataplane.next_program or self.attached_on(uplink).is_dispatched:
            loan.refuse(
                "the agent shares the interface with another XDP program: let that program "
                "redirect the frames, pass its socket map as xskmap=, and set [dataplane] plane = "
                '"xdp"'
            )
            return False
        self._loan = loan
        self.stop_loops()
        loan.grant(self.maps.by_name[next_program.NAME])
        return True

    def detach(self) -> None:
        """Detaches all programs from the interfaces and the cgroup, and unpins them. Idempotent."""
        # The AF_XDP sockets are closed before the XDP program is detached. The reverse order has
        # crashed kernels.
        self.stop_loops()
        try:
            self._attachments.detach()
        finally:
            self._remove_pins()

    def _remove_pins(self) -> None:
        """Removes the pins. If an XDP program is still attached, the maps stay pinned.

        The next agent can then adopt the maps.
        """
        if not (self._pins.in_use and link_pins.pin_paths(self.settings.pins)):
            self._pins.remove()
        if not link_pins.pin_paths(self.settings.pins):
            next_program.unpin_array(self.settings.pins)
        remove_folder(self.settings.pins)

    def abandon(self) -> None:
        """Stops the loops, but leaves the programs attached after this process exits.

        The XDP program then forwards packets by itself. A later `detach` does nothing.
        """
        self.stop_loops()
        self._attachments.abandon()

    @property
    def has_predecessor(self) -> bool:
        """Whether a crashed or killed agent's program is still attached to an uplink."""
        return self._attachments.has_predecessor(self.uplinks)

    def adopt_predecessor(self) -> None:
        """Takes ownership of a crashed agent's attached programs, so that `detach` removes them."""
        for uplink in self.uplinks:
            self._attachments.adopt_predecessor(uplink)

    def attached_on(self, uplink: Uplink) -> Attached:
        """Returns the attachments on an uplink."""
        return self._attachments.for_uplink(uplink)

    @property
    def mode(self) -> str:
        """The XDP attach mode of the first uplink: "native", "skb", or "" before attaching."""
        return self.attached_on(self.uplinks[0]).mode

    @property
    def forwarding(self) -> str:
        """The mode of the AF_XDP loops ("zero-copy", "copy" or "skb"), or "xdp" without loops."""
        return (self.loops.mode if self.loops else "") or "xdp"

    # ---- Interfaces ----

    @property
    def link(self) -> netlink.Link:
        """The first uplink's interface, as of its last lookup."""
        return self.uplinks[0].link

    @property
    def device(self) -> netlink.Link:
        """The device that receives the first uplink's frames."""
        return self.uplinks[0].device

    def uplink_at(self, index: int) -> Uplink | None:
        """Returns the uplink whose interface has this index, or None."""
        return next((one for one in self.uplinks if one.link.index == index), None)

    def has_interface(self, uplink: Uplink) -> bool:
        """Returns whether the interface exists and was not replaced by one with the same index."""
        return netlink.link_exists(uplink.link.index) and self._attachments.is_on(uplink)

    def release_interface(self, uplink: Uplink) -> None:
        """Stops the loops and releases the links of a deleted interface.

        This includes the link of a previous agent's program. The sockops program stays attached.
        """
        self.stop_loops()
        self._attachments.release_interface(uplink)

    def check(self, queues: int | None = None) -> None:
        """Starts the next missing AF_XDP loops. `loops.missing` reports a failure.

        Args:
            queues: The present number of queues, to adapt the loops to it and to the device's other
                settings first; or None.
        """
        if self.loops is None:
            return
        if queues is not None:
            self.loops.follow(self.device, queues)
        self.loops.open()
        self._publish_forwarding()

    def renew_program(self, uplink: Uplink) -> None:
        """Replaces the XDP program with a copy, so that the driver installs the copy on all queues.

        The replacement is needed after a driver has created new queues without the program.
        """
        self._attachments.renew_program(uplink)

    # ---- Writing to the programs' maps ----

    def heartbeat(self, now: int) -> None:
        """Signals to the programs that the agent is alive. `now` is CLOCK_MONOTONIC in ns."""
        self.maps.heartbeat(now)

    def change_services(self, services: Collection[Service]) -> None:
        """Replaces the services without interrupting traffic. A service that stays keeps its slot.

        The session tables are not changed, so the caller must remove the entries of freed slots.

        Raises:
            HostError: The kernel rejected the programs for a first UDP service.
        """
        before = self.settings.services
        slots = assign_slots(services, before, self._last_slot)
        settings = replace(self.settings, services=slots)
        if udp_egress.is_needed(settings) and not self.maps.udp_egress:
            self._enable_udp(settings)
        added = [slot for service, slot in slots.items() if service not in before]
        self._last_slot = added[-1] if added else self._last_slot
        self.maps.clear_counters(added)
        write_services(self.maps.services, settings.by_slot, self.gone_vips, self.failing)
        self.maps.outcomes.drop_marks({before[one] for one in before if one not in slots})
        self.settings = replace(self.settings, services=slots)

    def set_unusable(self, gone_vips: frozenset[Address], failing: frozenset[Service]) -> None:
        """Sets the attributes of these names, so that the services' strays are refused."""
        self.gone_vips, self.failing = gone_vips, failing
        write_services(self.maps.services, self.settings.by_slot, gone_vips, failing)

    def begin_growth(self, family: int, buckets: int) -> None:
        """Starts to enlarge a session table. Call `continue_growth` until it returns True."""

        def replace_programs() -> None:
            self.settings = replace(self.settings, grown={**self.settings.grown, family: buckets})
            self._attachments.replace_programs()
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
        self._pins.pin(udp_egress.NAMES, self.maps.by_name)
        for uplink in self.uplinks:
            if self.attached_on(uplink).xdp:
                self._attachments.attach_packets(uplink)

    def _publish_config(self) -> None:
        """Writes the programs' configuration, including the destinations of floods."""
        flood, copies = self.maps.slots.get(FLOOD), self.maps.slots.of_hosts(self._flood_copy_hosts)
        self._published_forwarding = mode = self.forwarding
        self.maps.publish(
            config_for_programs(
                self.settings,
                netns_cookie=self._netns_cookie,
                flood_template=NO_TEMPLATE if flood is None else flood,
                # With several uplinks, the host has no single MAC address.
                mac=self._mac if len(self.uplinks) == 1 else bytes(6),
                copies=copies,
                mtu=min(uplink.link.mtu for uplink in self.uplinks),
                has_loops=mode != "xdp",
                only_loops_send=mode == "zero-copy" and self.device.kind in DROPS_XDP_TX,
                is_tracked=self._is_tracked,
            )
        )
        self._flood.set(flood, copies)

    def _publish_forwarding(self) -> None:
        """Updates the programs' configuration if the first loop has started or the last ended."""
        if self.forwarding != self._published_forwarding:
            self._publish_config()

    def set_tracked(self, is_tracked: bool) -> None:
        """Sets whether conntrack tracks any connection on this host.

        While conntrack tracks no connection, the programs skip their conntrack lookups. They rely
        on this flag only as long as the agent's heartbeat is recent.
        """
        if is_tracked != self._is_tracked:
            self._is_tracked = is_tracked
            self._publish_config()

    def set_own_mac(self, mac: bytes) -> None:
        """Sets the 6-byte MAC address that is written to decapsulated packets as destination."""
        self._mac = mac
        self._publish_config()

    def add_foreign_mac(self, mac: bytes) -> None:
        """Records another host's 6-byte MAC address.

        The XDP program uses the address to recognize frames that are meant for that host, and only
        arrive here because a switch flooded them.
        """
        self.maps.by_name["other_macs"].update(mac + bytes(2), bytes(4))

    def set_flood_template(self, template: HeaderTemplate | None) -> None:
        """Sets the header template for flooding misses. None means that the group is unreachable.

        The template's source MAC is this host's own MAC address. This method therefore also sets it
        as the destination MAC of decapsulated strays.
        """
        self.maps.slots.put(FLOOD, self.maps.slots.write(template) if template else None)
        self._mac = template.header[6:12] if template else self._mac
        self._publish_config()

    def set_template(self, host: int, template: HeaderTemplate | None) -> None:
        """Publishes a host's header template atomically. None means that there is no route."""
        slot = self.maps.slots.write(template) if template else None
        self.owners.set_template(host, slot)
        self.maps.slots.put(host, slot)
        if host in self._flood_copy_hosts:
            self._publish_config()

    def set_flood_copies(self, hosts: Iterable[int]) -> None:
        """Sets the hosts to which the AF_XDP loops (plane "xsk") send a unicast copy of each flood.

        `hosts` lists the hosts that the flood group does not reach, or all hosts if there is no
        flood group.
        """
        copy_hosts = frozenset(hosts)
        if copy_hosts != self._flood_copy_hosts:
            self._flood_copy_hosts = copy_hosts
            self._publish_config()

    def set_peer(self, host: int, address: Address, cookies: PeerCookies) -> None:
        """Accepts a host's tunnel packets from this outer source address."""
        old = self._addresses.get(host)
        if old is not None and old != address:
            self.drop_peer(host)
        self.maps.by_name["peers"].update(packed16(address), peer_struct(host, cookies).pack())
        # The machine at this address may have had a different host id before.
        self._addresses = {one: at for one, at in self._addresses.items() if at != address}
        self._addresses[host] = address

    def drop_peer(self, host: int) -> None:
        """Stops accepting a host's tunnel packets."""
        address = self._addresses.pop(host, None)
        if address is not None:
            self.maps.by_name["peers"].delete(packed16(address))

    # ---- Reading from the programs ----

    @property
    def socket_events_fd(self) -> int:
        """A descriptor that is readable while socket events are pending."""
        return self.maps.by_name["socket_events"].fd

    @property
    def packet_events_fd(self) -> int:
        """A descriptor that is readable while packet events are pending."""
        return self.maps.by_name["packet_events"].fd

    @property
    def anomalies_fd(self) -> int:
        """A descriptor that becomes readable when too many anomaly events are pending."""
        return self.maps.by_name["anomalies"].fd

    def _counters(self) -> tuple[int, ...]:
        """Reads all counters, in the order of NAMES, with one system call."""
        return read_counters(self.maps.by_name["counters"], self.maps.queues)

    def socket_events_lost(self) -> int:
        """Returns the number of lost socket events. After a loss, the sockets must be rescanned."""
        return self._counters()[NAMES.index("socket_events_lost")]

    def statistics(self) -> Statistics:
        """Returns a snapshot of the counters of the XDP program and of all loops."""
        services = read_service_counts(self.maps.by_name["service_counts"], self.settings.by_slot)
        return Statistics.from_per_cpu([(value,) for value in self._counters()], services)

    def read_sockets(self) -> Iterator[bytes]:
        """Reads the services' connections, as `socket_reader.read_sockets` describes."""
        return read_sockets(self.maps.sessions)

    @property
    def is_limited_to_cgroup(self) -> bool:
        """Whether the sockops program only covers the sockets of one configured cgroup."""
        return self.settings.config.dataplane.cgroup is not None

    def unmark_closed(self, records: bytes) -> None:
        """Removes sessions from the map `strayed`, if the BPF programs do not see their close.

        That map marks the local sessions that had strays. `records` has `struct xg_event` items.
        """
        self.maps.outcomes.unmark_closed(records)

    def outcomes(self) -> dict[Service, Outcomes]:
        """Returns each service's counts of kept connections and sent resets on this host."""
        return read_outcomes(self.maps.outcomes.rows, self.settings.by_slot)

    @property
    def uncounted_resets(self) -> str:
        """The reason why the resets that this host sends are not counted, or "" if they are."""
        return self._attachments.uncounted_resets

    def forwarder(self) -> Forwarder:
        """Returns a C forwarder over the live tables and templates."""
        return live_forwarder(
            self.maps, self.settings, self._flood, can_fragment=self.forwarding != "xdp"
        )

    def kernel_view(self, frame: bytes) -> KernelView:
        """Queries whether a local socket has the frame's session and would accept the segment."""
        return kernel_view(self.program_fd("xg_question"), frame, self.link.index)

    def replay(self, packet: bytes) -> None:
        """Delivers an IP packet to the local stack, as `programs.replay.replay` describes."""
        replay(self.program_fd("xg_replay"), packet, self.uplinks)

    def explain(self, frame: bytes) -> Explanation:
        """Explains this host's verdict for a frame, without counting, sending or reporting it.

        Raises:
            HostError: The kernel rejected the socket query.
        """
        query_fd = self.program_fd("xg_question")
        return explain_live(frame, self.forwarder(), query_fd, self.link.index, self.maps.by_name)

    def program_fd(self, name: str) -> int:
        """Returns the descriptor of a program in the XDP object."""
        return self.maps.redirect.program_fd(name)
