# SPDX-License-Identifier: BSD-2-Clause
"""Follows the state of an interface, and reattaches the data path if the interface is recreated."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.dataplane.checks import interface_hint
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.agent.network.gossip_socket import GossipSocket
from pyxdp_gossip.agent.problems import Fault
from pyxdp_gossip.api.events import InterfaceChanged, InterfaceState
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers.quirks import LOSES_PROGRAM_ON_RESET


class InterfaceMonitor:
    """Follows one interface. The caller runs `check` whenever the network has changed.

    Args:
        uplink: the interface, which must exist.
        address: this host's underlay address. A recreated interface is used only once the host
            has this address.
        notify: is called with each change of state.

    Attributes:
        name: the interface's name in the configuration.
        fault: how the interface is misconfigured, or None.
        losses: how many times the interface has disappeared.
        downs: how many times the interface has gone down.
    """

    def __init__(
        self,
        uplink: Uplink,
        address: Address,
        dataplane: Dataplane,
        gossip: GossipSocket,
        notify: Callable[[InterfaceChanged], None],
    ) -> None:
        self.name = uplink.name
        self._uplink = uplink
        self._address = address
        self._dataplane = dataplane
        self._gossip = gossip
        self._notify = notify
        self._should_attach = False
        self._carrier_changes = 0
        self.fault: Fault | None = None
        self.losses = self.downs = 0
        self.state = InterfaceState.UP if uplink.link.up else InterfaceState.DOWN

    def attach(self) -> bool:
        """Attaches the XDP program, unless it is already attached.

        If the interface is gone, `check` attaches the program when the interface returns.

        Returns:
            Whether this call attached the program.

        Raises:
            HostError: the kernel refuses the program.
        """
        self._should_attach = True
        attachments = self._dataplane.attachments
        if self.state is InterfaceState.GONE or attachments.for_uplink(self._uplink).mode:
            return False
        try:
            self._dataplane.attach_packets(self._uplink, is_stepwise=True)
        except HostError:
            if self._dataplane.has_interface(self._uplink):
                raise
            return False  # The interface has just disappeared, which `check` will detect.
        return True

    @property
    def lacks_program(self) -> bool:
        """Whether the interface exists, but the XDP program is no longer attached to it."""
        if self.state is InterfaceState.GONE or not netlink.link_exists(self._uplink.link.index):
            return False
        try:
            return not self._dataplane.has_interface(self._uplink)
        except HostError:  # A dispatcher cannot be read without a free descriptor.
            return False

    def check(self) -> bool:
        """Reads the interface's current state, and handles any change.

        Returns:
            Whether the interface exists, so that routes through it can be looked up.

        Raises:
            HostError: the interface has returned, but the kernel refused a request to set it up.
                Call `check` again to retry.
        """
        was_there, mtu = self.state is not InterfaceState.GONE, self._uplink.latest.mtu
        if was_there and not self._dataplane.has_interface(self._uplink):
            self._on_gone()
        if self.state is InterfaceState.GONE and not self._is_back():
            return False
        if self.state is InterfaceState.GONE:
            self._on_recreated()
        self._follow_name()
        link = self._uplink.latest = netlink.link(self._uplink.name)
        if link.mtu != mtu:
            self._dataplane.program_config.publish()  # `mss = "auto"` depends on the MTU.
        self.fault = self._find_fault(link)
        up = link.up
        if up:
            if flood_group := self._dataplane.attachments.for_uplink(self._uplink).flood_group:
                flood_group.join()
            self._reattach_after_reset()
        self._set_state(InterfaceState.UP if up else InterfaceState.DOWN)
        return True

    def _reattach_after_reset(self) -> None:
        """Reattaches the program if a carrier change has made the driver stop running it.

        Reattaching resets the device, which changes the carrier again and causes a second
        reattachment. The cycle ends there: the driver has a program by then, so the second
        reattachment does not reset the device.
        """
        device = self._uplink.device
        devices = (device, *netlink.xdp_ports(device))
        names = [device.name for device in devices if device.kind in LOSES_PROGRAM_ON_RESET]
        if not names:
            return
        changes = sum(netlink.link(name).carrier_changes for name in names)
        if changes != self._carrier_changes:
            self._dataplane.attachments.renew_program(self._uplink)
            self._carrier_changes = changes

    def _follow_name(self) -> None:
        """Updates the stored name of a renamed interface, because kernel queries use the name."""
        uplink, device = self._uplink, self._uplink.device
        with suppress(OSError):  # The interface has just disappeared; the next check detects that.
            name = socket.if_indextoname(uplink.link.index)
            if (name, socket.if_indextoname(device.index)) != (uplink.link.name, device.name):
                has_both = netlink.index_of(self.name) == uplink.link.index
                uplink.name = self.name if has_both else name
                uplink.refresh()

    def _find_fault(self, link: netlink.Link) -> Fault | None:
        """Returns the description and remedy of a setting that would make the next start fail."""
        uplinks = self._dataplane.settings.config.host.uplinks
        if self._uplink.name != self.name:
            advice = interface_hint.advice_to_use(link.name, uplinks)
            return problems.INTERFACE_RENAMED.describe(
                interface=self.name, name=link.name, advice=advice
            )
        reason, advice = interface_hint.why_unusable(link, uplinks)
        if not reason:
            return None
        return problems.INTERFACE_IS_PORT.describe(reason=reason, advice=advice)

    def _set_state(self, state: InterfaceState) -> None:
        if state is not self.state:
            self.downs += state is InterfaceState.DOWN
            self.state = state
            self._notify(InterfaceChanged(self.name, state))

    def _on_gone(self) -> None:
        self.losses += 1
        self.fault = None
        self._dataplane.release_interface(self._uplink)
        self._set_state(InterfaceState.GONE)

    def _is_back(self) -> bool:
        """Returns whether the interface exists again, and the host has its underlay address.

        A recreated interface gets its address only some time later, and no peer can reply to this
        host without that address.
        """
        if netlink.index_of(self.name):
            self._uplink.name = self.name
        is_there = netlink.index_of(self._uplink.name) != 0
        return is_there and netlink.interface_with(self._address) is not None

    def _on_recreated(self) -> None:
        self._uplink.refresh()
        self._gossip.rejoin(self._uplink.name)
        if self._should_attach:
            try:
                self._dataplane.attach_packets(self._uplink, is_stepwise=True)
            except HostError:
                self.fault = problems.INTERFACE_WRONG.describe(interface=self.name)
                raise
