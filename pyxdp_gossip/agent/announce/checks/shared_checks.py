# SPDX-License-Identifier: BSD-2-Clause
"""Lets the VIPs that one wildcard listener serves share a single health check."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from pyxdp_gossip.config.announce import Target
from pyxdp_gossip.linux.netlink.listeners import Listeners
from pyxdp_gossip.linux.netlink.nat_rules import dnat_scope, ruleset_version
from pyxdp_gossip.linux.netlink.routes import local_addresses
from pyxdp_gossip.session import Service

SEPARATE_MAX: Final = 8
"""The most VIPs of one wildcard listener that each get their own health check.

With more VIPs, all of them share one check. A few separate checks are cheap, and they also find a
fault that affects a single VIP, such as a firewall rule.
"""


class SharedChecks:
    """Groups the health check targets, so that one target's check can stand for its whole group.

    Args:
        vrf: The index of the VRF device that has the VIPs, or 0 without a VRF.
    """

    def __init__(self, targets: Collection[Target], vrf: int) -> None:
        self._targets = targets
        self._vrf = vrf
        # The ports that have had a wildcard listener. A port stays in this set while its proxy is
        # down, unless its NAT rules change. VIPs on other ports never share a check, because they
        # may be served by NAT rules, which can lead each VIP to a different server.
        self._wildcard_ports: set[int] = set()
        self._ruleset: object = None

    def plan(self) -> dict[Target, Target]:
        """Maps each target to the target that is checked for it, which may be itself.

        Raises:
            HostError: The listeners or the routes cannot be read.
        """
        plan = {target: target for target in self._targets}
        if len(plan) <= SEPARATE_MAX:
            return plan
        # In a large ruleset, a new DNAT rule may be found some time after the change.
        ruleset = ruleset_version(), (scope := dnat_scope())
        if scope.matches and ruleset != self._ruleset:
            services = (Service(target.address, target.port, "tcp") for target in plan)
            self._wildcard_ports -= {service.port for service in filter(scope.concerning, services)}
        self._ruleset = ruleset
        listeners = Listeners(target.port for target in plan)
        local = local_addresses({target.address for target in plan}, self._vrf)
        groups: defaultdict[object, list[Target]] = defaultdict(list)
        for target in plan:
            service = Service(target.address, target.port, "tcp")
            if target.address not in local or listeners.are_bound_to_vip(service):
                continue
            if listeners.has_listener(service):
                self._wildcard_ports.add(target.port)
            if target.port in self._wildcard_ports:
                groups[
                    target.address.version, target.port, target.scheme, target.name, target.path
                ].append(target)
        for group in groups.values():
            if len(group) > SEPARATE_MAX:
                plan |= dict.fromkeys(group, group[0])
        return plan
