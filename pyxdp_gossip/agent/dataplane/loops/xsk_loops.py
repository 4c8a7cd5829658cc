# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the AF_XDP loops in step with their device, and explains why a queue has none.

At most 128 RX queues get a loop. The XDP program forwards the strays of any further ones.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, replace
from typing import Final

from pyxdp_gossip._native import QUEUE_BYTES, FloodList, XskLoop
from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.afxdp.multi_buffer import frame_size_for, needs_multi_buffer, zero_copy_frame_size
from pyxdp_gossip.afxdp.tx_headroom import why_xdp_cannot_send
from pyxdp_gossip.afxdp.umem import Umem
from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.afxdp.xsk_binding import QUEUE_RELEASE_S
from pyxdp_gossip.agent.dataplane.loops.loop_socket import SocketPlan
from pyxdp_gossip.agent.dataplane.loops.loop_threads import LoopThreads, NoRedirectError
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings, xsk_mode
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.kernel_release import running_release
from pyxdp_gossip.linux.descriptors.closer import Closer
from pyxdp_gossip.linux.drivers import zero_copy
from pyxdp_gossip.linux.drivers.quirks import sockets_get_native_frames
from pyxdp_gossip.linux.drivers.zero_copy_faults import USE_COPY_MODE, zero_copy_fault

# The agent opens queues for this long at a time. A zero-copy bind restarts the queue, so 128 of
# them take many seconds, and the other hosts suspect an agent after 0.9 s without a heartbeat.
STEP_S: Final = 0.1
# For the same reason, a running agent waits only this long for a closed socket's queue.
BUSY_WAIT_S: Final = 0.2
# The pause after a failure doubles between these limits, because a failed bind may reset a queue.
RETRY_MIN_S, RETRY_MAX_S = 1.0, 300.0

RETRIES: Final = "fix the cause; the agent retries within five minutes, or when it is restarted"
# A restart alone keeps the attach mode.
USE_GENERIC_MODE: Final = (
    'set [dataplane] mode = "skb", stop the agent, run `pyxdp-gossip detach`, and start the agent'
)


@dataclass(frozen=True, slots=True)
class NoLoop:
    """The reason why at least one queue has no loop, and its remedy.

    Attributes:
        is_inherent: Whether this kind of device never has loops in native mode.
    """

    reason: str
    remedy: str
    is_inherent: bool = False


def plan_for(device: netlink.Link, mode: str) -> SocketPlan | NoLoop:
    """Returns the sockets that suit a device's present settings, or the reason to have none.

    Args:
        mode: The result of `xsk_mode`.
    """
    if mode != "skb" and not sockets_get_native_frames(device):
        reason = (
            f"AF_XDP sockets on {device.name} receive no frames from its lower devices in native "
            "mode"
        )
        return NoLoop(reason, USE_GENERIC_MODE, is_inherent=True)
    if mode != "zero-copy":
        return SocketPlan(mode, frame_size_for(device.mtu))
    if why_xdp_cannot_send(device):
        return SocketPlan("copy", frame_size_for(device.mtu))
    if reason := zero_copy_fault(device, running_release()):
        return NoLoop(reason, USE_COPY_MODE)
    size = zero_copy_frame_size(device)
    is_multi_buffer = needs_multi_buffer("long", True, device.mtu, size)
    return SocketPlan(mode, size, zero_copy.driver_frames(device.name), is_multi_buffer)


def needs_generic_mode(device: netlink.Link, config: Config) -> bool:
    """Returns whether native mode would leave the host with neither loops nor a flood group.

    Nothing may advise native mode then, because its problem `no_af_xdp` advises generic mode.
    """
    floods_by_loops = config.gossip.flood_group is None and len(config.host.uplinks) == 1
    return floods_by_loops and not sockets_get_native_frames(device)


class XskLoops:
    """The AF_XDP loops of one device. Call `follow` and `open` to start them, and `close`.

    A socket that cannot be set up raises no error, because the XDP program forwards without it.
    `missing` has the reason.

    Args:
        flood: The templates with which a flood reaches all hosts.
        attached: The XDP attach mode, "native" or "skb".
        vlan: The VLAN tag of the services' packets, or None.

    Attributes:
        threads: The sockets and threads, or None if the device can have none.
    """

    def __init__(
        self,
        settings: DataplaneSettings,
        maps: HostMaps,
        flood: FloodList,
        attached: str,
        vlan: int | None,
        closer: Closer,
    ) -> None:
        self._settings = settings
        self._maps = maps
        self._flood = flood
        self._mode = xsk_mode(settings.config.dataplane.mode, attached)
        self._vlan, self._closer = vlan, closer
        self.threads: LoopThreads | None = None
        self._not_opened: NoLoop | None = None
        self._retry_at, self._retry_s = 0.0, RETRY_MIN_S
        # The first bind may have to wait until the kernel has released the previous agent's queue.
        self._wait_s = QUEUE_RELEASE_S

    @property
    def mode(self) -> str:
        """The mode of the running loops, "zero-copy", "copy" or "skb"; or "" if none runs."""
        return self.threads.plan.mode if self.threads and self.threads.running else ""

    @property
    def missing(self) -> NoLoop | None:
        """Why a queue has no loop, or None if each has one or only waits for its turn."""
        if self.threads is None or not (failures := self.threads.failures):
            return self._not_opened
        number, error = min(failures.items())
        remedy = USE_GENERIC_MODE if isinstance(error, NoRedirectError) else "restart the agent"
        return NoLoop(
            f"the AF_XDP loop of {self.threads.interface}, queue {number} stopped: {error}", remedy
        )

    def follow(self, device: netlink.Link, queues: int) -> None:
        """Reads the device's MTU and RX ring size, and closes the sockets that no longer suit them.

        All such sockets are closed at once, because in zero-copy mode they can make the device drop
        the host's own packets. `open` replaces them.

        Args:
            queues: The number of the device's pairs of an RX and a TX queue.
        """
        # A loop that cannot send would lose its strays, which the XDP program can forward instead.
        queues = min(queues, netlink.stack_tx_queues(device) or queues)
        plan = plan_for(replace(device, mtu=netlink.current_mtu(device)), self._mode)
        if self.threads and self.threads.plan == plan:
            self.threads.interface = device.name
            self.threads.resize(queues)
            if not self.threads.pending:
                self._not_opened = None
            return
        self.close()
        self._not_opened = plan if isinstance(plan, NoLoop) else None
        if isinstance(plan, SocketPlan):
            config, xsks = self._settings.config.dataplane, self._maps.by_name["xsks"]
            self._retry_at, self._retry_s = 0.0, RETRY_MIN_S
            self.threads = LoopThreads(
                device.name, queues, plan, xsks, self._make_loop, self._closer,
                cpus=config.cpus, busy_poll=config.busy_poll,
            )  # fmt: skip

    def open(self, *, is_stepwise: bool = True) -> None:
        """Starts the loops that are still missing, unless a recent attempt has failed.

        Args:
            is_stepwise: Whether to return after STEP_S, and leave the rest to the next calls.
        """
        threads = self.threads
        if threads is None or not threads.pending or time.monotonic() < self._retry_at:
            return
        if not self._closer.wait(STEP_S if is_stepwise else None):
            return
        wait_s, self._wait_s, before = self._wait_s, BUSY_WAIT_S, len(threads.pending)
        try:
            threads.open(STEP_S if is_stepwise else math.inf, wait_s)
        except Exception as error:  # Whatever it is, the host is better off with a running agent.
            if len(threads.pending) < before:
                self._retry_s = RETRY_MIN_S
            self._not_opened = NoLoop(str(error) or type(error).__name__, RETRIES)
            self._retry_at = time.monotonic() + self._retry_s
            self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)
        else:
            self._not_opened, self._retry_s = None, RETRY_MIN_S

    def close(self) -> None:
        """Stops the loops after they have sent all pending frames. Idempotent."""
        threads, self.threads = self.threads, None
        if threads:
            threads.close()

    def _make_loop(self, number: int, socket: XskSocket, umem: Umem, driver_frames: int) -> XskLoop:
        settings, maps, options = self._settings, self._maps, self._settings.config.dataplane
        rings = socket.addresses
        return XskLoop(
            host=settings.config.host.id,
            table4=maps.table4,
            table6=maps.table6,
            owners=maps.owners,
            templates=maps.templates,
            services=maps.services,
            quic=maps.quic,
            flood=self._flood,
            address=packed16(settings.address),
            encapsulation=ENCAPSULATIONS[options.encapsulation].number,
            tunnel_port=options.tunnel_port,
            too_big_rate_pps=options.too_big_rate_pps,
            queue=maps.queues[number * QUEUE_BYTES : (number + 1) * QUEUE_BYTES],
            fill=rings.fill,
            completion=rings.completion,
            rx=rings.rx,
            tx=rings.tx,
            umem=umem.address,
            first_frame=0,
            frames=umem.frames,
            frame_size=umem.frame_size,
            driver_frames=driver_frames,
            fd=socket.fd,
            busy_poll=options.busy_poll,
            buffers=socket.buffers,
            vlan=self._vlan or 0,
            keep=(socket, umem),
        )
