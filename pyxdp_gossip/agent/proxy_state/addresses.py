# SPDX-License-Identifier: BSD-2-Clause
"""Checks that this host's underlay address and its VIPs are still local addresses."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.announce.debounce import LOST_AFTER_NS
from pyxdp_gossip.agent.dataplane.checks.faults import duplicate, no_address
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.agent.proxy_state.diversions import Diversions
from pyxdp_gossip.config.host import HostConfig
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink


class AddressCheck:
    """Looks up this host's addresses in the kernel's routes.

    An address is local if any interface has it, or if a route of type local covers it. A VIP that
    has never been local is not reported here, because it may belong to a container.

    Args:
        host: the [host] section of the configuration.
        address: this host's underlay address.
        vrf: index of the VRF device through which packets arrive, or 0.
        were_local: the VIPs that the previous agent has seen disappear.

    Attributes:
        local: the addresses that were local at the last check.
        diversions: finds the other routes that may deliver a VIP.
    """

    def __init__(
        self, host: HostConfig, address: Address, vrf: int, were_local: Collection[Address] = ()
    ) -> None:
        self._host = host
        self._address = address
        self._vrf = vrf
        self.local: Collection[Address] = ()
        self.diversions = Diversions(vrf)
        self._checked_at = 0  # the time of the last check that had a result
        self._ever_local = set(were_local)
        self._gone_since = dict.fromkeys(were_local, 0)
        self._duplicates: set[Address] = set()
        self._lost_at: int | None = None  # when the underlay address was first found missing
        self._failed_at: int | None = None  # the time of the last check, if its query failed

    def check(self, vips: Iterable[Address], now: int) -> None:
        """Checks the addresses. Call it after each network change, and while `needs_check`.

        Args:
            now: in ns.

        Raises:
            HostError: the interface's address has changed permanently. The agent must restart to
                use the new address.
        """
        vips = frozenset(vips)
        wanted = vips | {self._address}
        self.diversions.on_network_changed(vips)
        if self._failed_at is not None:
            self._postpone(now - self._failed_at)
        try:
            local = netlink.local_addresses(wanted, self._vrf)
            self._duplicates = netlink.duplicates(wanted - local)
        except (HostError, OSError):
            self._failed_at = now
            return
        self.local, self._checked_at, self._failed_at = local, now, None
        self._ever_local = (self._ever_local | local) & wanted
        gone = self._ever_local - local - {self._address} - self._duplicates
        self._gone_since = {vip: self._gone_since.get(vip, now) for vip in gone}
        if self._address in local:
            self._lost_at = None
            return
        if self._lost_at is None:
            self._lost_at = now
        if now - self._lost_at >= LOST_AFTER_NS and self._host.address is None:
            self._raise_if_replaced(vips)

    def _postpone(self, unknown_ns: int) -> None:
        """Does not count a time without a result as missing, since an address may have returned."""
        self._gone_since = {vip: since + unknown_ns for vip, since in self._gone_since.items()}
        if self._lost_at is not None:
            self._lost_at += unknown_ns

    @property
    def needs_check(self) -> bool:
        """Whether `check` must be repeated even without a network change."""
        return self._lost_at is not None or self._failed_at is not None

    def is_local(self, vip: Address) -> bool | None:
        """Returns whether a VIP is local, or None if it never was."""
        return vip in self.local if vip in self._ever_local else None

    def known_at(self, now: int) -> int:
        """Returns when `local` was last known to be true, in ns."""
        return now if self._failed_at is None else self._checked_at

    def gone_before(self, time: int) -> frozenset[Address]:
        """Returns the VIPs that have not been local since `time`, in ns, but were before."""
        return frozenset(vip for vip, since in self._gone_since.items() if since <= time)

    @property
    def missing(self) -> str:
        """Describes the underlay address if it is missing, or is "".

        The other hosts cannot reach a host without its underlay address, so such a host must not
        be announced.
        """
        return "" if self._lost_at is None else f"its address {self._address}"

    def _raise_if_replaced(self, vips: frozenset[Address]) -> None:
        interface = self._host.interface
        try:
            address = netlink.first_address(interface, self._address.version, vips)
        except (HostError, OSError):
            return  # The interface has no address yet.
        if address == self._address:
            # The interface still has the same address, although that address is not local. This
            # happens to an IPv6 address while its interface is down, or after duplicate address
            # detection has failed.
            return
        raise HostError(
            f"{interface} now has the address {address}, not {self._address}: restart the agent"
        )

    def problems(self, is_translated: Callable[[Address], bool] = lambda _: False) -> Faults:
        """Returns the current faults, by problem code.

        Args:
            is_translated: returns whether NAT rules serve a VIP, which then need not be local.
        """
        found: Faults = {}
        if self._lost_at is not None:
            found[problems.ADDRESS_GONE.code] = no_address(self._address, self._host.interface)
        if self._duplicates:
            found[problems.ADDRESS_DUPLICATE.code] = duplicate(sorted(self._duplicates, key=int))
        if gone := sorted((vip for vip in self._gone_since if not is_translated(vip)), key=int):
            found |= problems.VIP_GONE.faults(address=" and ".join(map(str, gone)))
        return found
