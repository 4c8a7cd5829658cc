# SPDX-License-Identifier: BSD-2-Clause
"""Describes the fallback to unicast for `status`. It is no problem, because it breaks nothing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pyxdp_gossip.agent.health.monitor import HostView
from pyxdp_gossip.api.status import WarningStatus
from pyxdp_gossip.config.dataplane import uses_loops
from pyxdp_gossip.config.flood_limits import floods_per_s
from pyxdp_gossip.errors import abbreviate_list, format_count
from pyxdp_gossip.gossip.events import FallbackChanged

CHECK: Final = "multicast"


def fallback_warnings(view: HostView, fallback: FallbackChanged) -> Iterator[WarningStatus]:
    """Yields a warning if multicast is missing between this host and others."""
    group, texts = view.config.gossip.group, []
    if fallback.receivers:
        hosts = abbreviate_list(sorted(fallback.receivers))
        texts.append(f"multicast does not reach host {hosts}, so {_cost(view, fallback)}")
    if fallback.senders:
        hosts = abbreviate_list(sorted(fallback.senders))
        texts.append(f"the gossip of host {hosts} arrives only by unicast")
    if group and texts:
        queries = "IGMP" if group.version == 4 else "MLD"
        remedy = (
            f"to save the copies, let the network forward {group} and "
            f"{view.config.gossip.flood_group}, and let the hosts' firewalls admit {queries}; or "
            "use [gossip] members without `group`"
        )
        yield {"check": CHECK, "text": "; ".join(texts), "remedy": remedy}


def _cost(view: HostView, fallback: FallbackChanged) -> str:
    cost = f"each gossip datagram costs {format_count(len(fallback.receivers), 'more packet')}"
    options = view.config.dataplane
    if view.flood_copies and uses_loops(options, view.config.gossip):
        cost += f", and each flood {view.flood_copies}"
    else:
        cost += ", and floods may miss those hosts"
    if (limit := floods_per_s(options.flood_rate_pps, view.flood_copies)) < options.flood_rate_pps:
        cost += f", which limits floods to {limit:,} a second"
    return cost
