# SPDX-License-Identifier: BSD-2-Clause
"""Runs the BPF programs on frames that the agent supplies (BPF_PROG_TEST_RUN)."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

from pyxdp_gossip.agent.dataplane.live_explain import explain_live, kernel_view, live_forwarder
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.runtime.program_config import ProgramConfig
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.agent.formats.query_frames import ETHERTYPES
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.forward.explanation import Explanation
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf


class Queries:
    """Queries the local sockets, injects packets into the stack, and explains verdicts.

    Args:
        settings: Returns the settings with the current services.
    """

    def __init__(
        self,
        settings: Callable[[], DataplaneSettings],
        maps: HostMaps,
        uplinks: Sequence[Uplink],
        config: ProgramConfig,
    ) -> None:
        self._settings, self._maps, self._uplinks, self._config = settings, maps, uplinks, config

    def kernel_view(self, frame: bytes, slot: int | None = None) -> KernelView:
        """Queries whether a local socket has the frame's session and would accept the segment.

        Args:
            slot: The service's slot. If its sockets are bound to a device, the query runs on that
                device, where it finds them (csrc/bpf/lib/bound_devices.h).
        """
        index = 0 if slot is None else self._maps.bound_device(slot)
        if not (index and netlink.link_exists(index)):
            index = self._uplinks[0].link.index
        return kernel_view(self._maps.program_fd("xg_query"), frame, index)

    def inject(self, packet: bytes) -> None:
        """Delivers an IP packet to the local stack as if the first working uplink had received it.

        Raises:
            HostError: No uplink is up.
        """
        for link in (uplink.latest for uplink in self._uplinks):
            if link.up:
                # The program reads the interface's index from the source MAC address.
                source = b"\2\0" + link.index.to_bytes(4, sys.byteorder)
                frame = link.mac + source + ETHERTYPES[packet[0] >> 4] + packet
                libbpf.run_program(self._maps.program_fd("xg_inject"), frame)
                return
        raise HostError("no interface is up")

    def explain(self, frame: bytes) -> Explanation:
        """Explains this host's verdict for a frame, without counting, sending or reporting it.

        Raises:
            HostError: The kernel rejected the socket query.
        """
        can_fragment = self._config.forwarding != "xdp"
        forwarder = live_forwarder(
            self._maps, self._settings(), self._config.flood, can_fragment=can_fragment
        )
        query_fd = self._maps.program_fd("xg_query")
        return explain_live(
            frame, forwarder, query_fd, self._uplinks[0].link.index, self._maps.by_name
        )
