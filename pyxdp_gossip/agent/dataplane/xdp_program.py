# SPDX-License-Identifier: BSD-2-Clause
"""Attaches the XDP program to a device, behind a link or libxdp's dispatcher."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from pyxdp_gossip.agent.dataplane.maps.host_maps import PROGRAM, HostMaps
from pyxdp_gossip.agent.dataplane.programs import entry, link_pins
from pyxdp_gossip.agent.dataplane.programs.dispatcher_slot import DispatcherSlot
from pyxdp_gossip.agent.dataplane.programs.entry import EntryLink
from pyxdp_gossip.agent.dataplane.programs.link_pins import XdpAttachment
from pyxdp_gossip.agent.dataplane.settings import ATTACH_MODES, DataplaneSettings
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import dispatcher, links
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.drivers.attach_mode import attach_in_best_mode
from pyxdp_gossip.linux.netlink import Link


class AttachResult(NamedTuple):
    """The result of attaching the XDP program.

    Attributes:
        mode: "native" or "skb".
        refused_native: The reason why the program fell back from native to generic mode, or "".
    """

    attachment: XdpAttachment
    mode: str
    refused_native: str = ""


def require_dispatcher() -> dispatcher.Support:
    """Probes libxdp's dispatcher, and raises HostError with a remedy if it cannot be used."""
    support = dispatcher.probe()
    if support.obstacle:
        raise HostError(f"cannot use libxdp's dispatcher: {support.obstacle}")
    return support


class XdpProgram:
    """Attaches a host's XDP program. All methods must run in the host's network namespace."""

    def __init__(self, settings: DataplaneSettings, maps: HostMaps) -> None:
        self._config = settings.config.dataplane
        self._pins = settings.pins
        self._maps = maps

    @property
    def _priority(self) -> int:
        return self._config.run_priority or dispatcher.DEFAULT_PRIORITY

    # ---- Replacing an attached program ----

    def replace(self, old: XdpAttachment) -> bool:
        """Replaces the previous agent's program atomically.

        Returns:
            True if the program was replaced. False in either of these cases:

            * The old program is no longer attached.
            * The old program has its own link, but the configuration requires the dispatcher.

        Raises:
            HostError: The kernel rejected the program, or the dispatcher is required but cannot be
                used. The old program stays attached.
        """
        if isinstance(old, EntryLink):
            if self._config.run_priority is None:
                fd = self._maps.program_fd(PROGRAM)
                return old.is_attached and (old.set_program(fd) or self._renew_link(old))
            require_dispatcher()  # Fail here, before the caller detaches a working program.
            return False
        with closing(self._load_for_dispatcher()) as copy:
            return old.replace(copy.program_fd(PROGRAM), self._priority)

    def renew(self, attachment: XdpAttachment) -> None:
        """Replaces the entry program, so that the driver installs the new one on all queues."""
        if isinstance(attachment, DispatcherSlot):
            attachment.renew(self._priority)
        else:
            self._renew_link(attachment)

    def _renew_link(self, link: EntryLink) -> bool:
        with closing(self._maps.load_entry()) as loaded:
            return link.set_entry(self._array_pin(link.ifindex), loaded)

    def _array_pin(self, ifindex: int) -> Path:
        return self._pins / f"{entry.PIN}{ifindex}"

    # ---- Attaching a new program ----

    def attach(self, device: Link) -> AttachResult:
        """Attaches the program in native mode if possible.

        Generic mode is used if it is configured or if the driver refuses native mode. If the device
        already has libxdp's dispatcher, the program joins the dispatcher and uses its mode.

        Raises:
            HostError: The kernel rejected the program, or another program occupies the device.
        """
        if dispatcher_mode := dispatcher.mode_on(device.index):
            return self._join_dispatcher(device, dispatcher_mode)
        wanted, fd = ATTACH_MODES[self._config.mode], self._maps.redirect.program_fd(PROGRAM)
        attach = partial(self._attach_in_mode, device)
        return AttachResult(*attach_in_best_mode(device, wanted, fd, attach))

    def _attach_in_mode(self, device: Link, mode: str) -> XdpAttachment:
        if self._config.run_priority is not None:
            return self._attach_to_dispatcher(device, mode)
        pin = link_pins.new_pin_path(self._pins)
        with closing(self._maps.load_entry()) as loaded:
            return EntryLink.attach(pin, self._array_pin(device.index), loaded, device.index, mode)

    def _join_dispatcher(self, device: Link, mode: str) -> AttachResult:
        """Adds the program to an existing dispatcher, which determines the mode."""
        names, wanted = links.attached_names(device.index), ATTACH_MODES[self._config.mode]
        if wanted not in ("auto", mode):
            raise HostError(
                f"libxdp's dispatcher on {device.name} already runs {names} in mode {mode}: set "
                f'[dataplane] mode = "auto", or reload those programs in mode {wanted}'
            )
        is_slower = mode == "skb" and wanted != "skb"
        why = f"libxdp's dispatcher already runs {names} in generic mode" if is_slower else ""
        return AttachResult(self._attach_to_dispatcher(device, mode), mode, why)

    def _attach_to_dispatcher(self, device: Link, mode: str) -> DispatcherSlot:
        with closing(self._load_for_dispatcher()) as copy:
            return DispatcherSlot.create(
                self._pins, copy.program_fd(PROGRAM), device.index, mode, self._priority
            )

    def _load_for_dispatcher(self) -> BpfObject:
        support = require_dispatcher()
        # In the dispatcher, our program is loaded to match the entry program: without the
        # multi-buffer flag, and on some kernels without an attach type. It then cannot tail-call
        # every next program.
        if self._config.next_program:
            raise HostError(
                "[dataplane] next_program cannot be used together with libxdp's dispatcher: remove "
                "the setting, and load the other XDP program with `xdp-loader load`"
            )
        return self._maps.load_for_dispatcher(clears_attach_type=support.clears_attach_type)
