# SPDX-License-Identifier: BSD-2-Clause
"""Assigns the interface's AF_XDP queues to the agent's loops, or lends them to another program."""

from __future__ import annotations

import time
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from pyxdp_gossip.afxdp.borrower import (
    AGENT_WAIT_S,
    DECAPSULATED_SLOT,
    SLOT,
    BorrowerConnection,
    Proof,
)
from pyxdp_gossip.agent.dataplane.attachments import Attachments
from pyxdp_gossip.agent.dataplane.loops.xsk_loops import STEP_S, XskLoops
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.programs import next_program
from pyxdp_gossip.agent.dataplane.runtime.program_config import ProgramConfig
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.config.dataplane import loops_stand_by, uses_loops
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import links
from pyxdp_gossip.linux.descriptors.closer import Closer
from pyxdp_gossip.linux.drivers.quirks import delivers_xdp_tx

PROOF_WAIT_S: Final = 0.5  # How long an attaching agent waits for another user's borrower.


class Loan(Enum):
    """What has just happened to the queues of an interface."""

    UNCHANGED = auto()
    LENT = auto()
    REFUSED = auto()
    RETURNED = auto()


class XskControl:
    """Starts and stops the AF_XDP loops, and lends their queues to another program.

    Attributes:
        loops: The AF_XDP loops while they are wanted, otherwise None.
    """

    def __init__(
        self,
        settings: DataplaneSettings,
        maps: HostMaps,
        uplinks: Sequence[Uplink],
        attachments: Attachments,
        config: ProgramConfig,
    ) -> None:
        self._settings, self._maps, self._uplinks = settings, maps, uplinks
        self._attachments, self._config = attachments, config
        self.loops: XskLoops | None = None
        self._borrower: BorrowerConnection | None = None
        self._lent_index = 0
        self._applicants: dict[int, BorrowerConnection] = {}  # The key is the interface index.
        self._closer = Closer()
        self._is_granted = self._stands_by = False

    def close(self) -> None:
        """Stops the loops, and disconnects any program that borrows the queues. Idempotent."""
        self.stop()
        for borrower in filter(None, (self._borrower, *self._applicants.values())):
            borrower.close()

    @property
    def mode(self) -> str:
        """The mode of the running loops ("zero-copy", "copy" or "skb"), or "xdp" if none runs."""
        return (self.loops.mode if self.loops else "") or "xdp"

    @property
    def is_wanted(self) -> bool:
        """Whether AF_XDP loops should run.

        The loops only run on a host with a single uplink. A loop can only send through its socket's
        device, and with several uplinks the route to a host may use another device.
        """
        config = self._settings.config
        is_wanted = uses_loops(config.dataplane, config.gossip) and len(self._uplinks) == 1
        return is_wanted and not self._borrower

    def start(self, *, is_stepwise: bool = False) -> None:
        """Starts the AF_XDP loops. The XDP program must already be attached.

        Args:
            is_stepwise: Whether the caller runs `check` several times a second, as the agent does.
                This call then starts only the first loops of a device with many queues, and a
                failure is left in `loops.missing` instead of being raised.

        Raises:
            HostError: The kernel rejected a socket, or a CPU is not available to this process.
        """
        self.stop(waits=False)
        uplink = self._uplinks[0]
        attached, device = self._attachments.for_uplink(uplink), uplink.device
        self._stands_by = self._may_stand_by()
        self.loops = loops = XskLoops(
            self._settings, self._maps, self._config.flood, attached.mode, uplink.link.vlan,
            self._closer,
        )  # fmt: skip
        loops.follow(device, min(device.rx_queues, device.tx_queues))
        loops.open(is_stepwise=is_stepwise)
        if not is_stepwise and (missing := loops.missing) and not missing.is_inherent:
            self.stop()
            raise HostError(missing.reason)
        self._config.set_forwarding(self.mode, stands_by=self._stands_by)

    def _may_stand_by(self) -> bool:
        uplink = self._uplinks[0]
        return loops_stand_by(self._settings.config.dataplane) and (
            self._attachments.for_uplink(uplink).mode == "skb" or delivers_xdp_tx(uplink.device)
        )

    def stop(self, *, waits: bool = True) -> None:
        """Stops the AF_XDP loops after they have sent all pending frames. Idempotent.

        Args:
            waits: Whether to wait until their sockets are closed, which a running agent must not.
        """
        loops, self.loops = self.loops, None
        if loops:
            loops.close()
            self._config.set_forwarding(self.mode, stands_by=self._stands_by)
        if waits:
            self._closer.wait()

    def check(self, queues: int | None = None) -> None:
        """Starts the next missing AF_XDP loops. `loops.missing` reports a failure.

        Args:
            queues: The present number of queues, to adapt the loops to it and to the device's other
                settings first; or None.
        """
        self._grant_when_free()
        if self.loops is None:
            return
        if queues is not None:
            self.loops.follow(self._uplinks[0].device, queues)
            self._stands_by = self._may_stand_by()
        self.loops.open()
        self._config.set_forwarding(self.mode, stands_by=self._stands_by)

    def follow_borrower(self, uplink: Uplink) -> Loan:
        """Releases the queues for a program that opens AF_XDP sockets, or binds them again.

        afxdp/borrower.py describes the protocol.
        """
        if self._borrower is None:
            return self._lend(uplink)
        if not self._borrower.has_ended:
            return Loan.UNCHANGED
        self._borrower.close()
        self._borrower = None
        for slot in (SLOT, DECAPSULATED_SLOT):
            self._maps.by_name[next_program.NAME].delete(slot)
        if self._lend(uplink) is not Loan.LENT and self.is_wanted:
            self.start(is_stepwise=True)
        return Loan.RETURNED

    def prepare_attach(self, uplink: Uplink) -> None:
        """Lends the queues to an earlier borrower, and waits until it leaves the hook."""
        index, deadline = uplink.device.index, time.monotonic() + AGENT_WAIT_S
        loan = self._lend(uplink, PROOF_WAIT_S)
        if loan is Loan.UNCHANGED or self._attachments.has_predecessor([uplink]):
            return
        while links.attached_mode(index) and time.monotonic() < deadline:
            self._grant_when_free()
            time.sleep(0.01)

    def _lend(self, uplink: Uplink, wait_s: float = 0) -> Loan:
        """Lends the queues to a borrower, if there is one."""
        index = uplink.device.index
        if self._borrower and index == self._lent_index:
            return Loan.LENT
        borrower = self._applicants.pop(index, None) or BorrowerConnection.requested_on(index)
        if borrower is None:
            return Loan.UNCHANGED
        if refusal := self._refusal(uplink):
            borrower.refuse(refusal)
            return Loan.REFUSED
        match borrower.check_proof(self._maps.by_name[next_program.NAME], wait_s):
            case Proof.AWAITED:
                self._applicants[index] = borrower
                return Loan.UNCHANGED
            case Proof.INVALID:
                borrower.close()
                return Loan.UNCHANGED
        self._borrower, self._lent_index, self._is_granted = borrower, index, False
        self.stop(waits=False)
        self._grant_when_free()
        return Loan.LENT

    def _refusal(self, uplink: Uplink) -> str:
        options = self._settings.config.dataplane
        is_dispatched = self._attachments.for_uplink(uplink).is_dispatched
        if options.next_program or options.run_priority is not None or is_dispatched:
            return (
                "the agent shares the interface with another XDP program: let that program "
                "redirect the frames, pass its socket map as xskmap=, and set [dataplane] plane = "
                '"xdp" and no [gossip] members'
            )
        return "the agent lends the queues of only one interface" if self._borrower else ""

    def _grant_when_free(self) -> None:
        if self._borrower and not self._is_granted and self._closer.wait(STEP_S):
            self._borrower.grant(self._maps.by_name[next_program.NAME])
            self._is_granted = True
