# SPDX-License-Identifier: BSD-2-Clause
"""Defines the events of generated POPs. Each affects the host that it is called with."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from itertools import filterfalse
from signal import SIGHUP
from typing import Final

from tests.box.combinations import visits
from tests.box.combinations.pop import Pop
from tests.box.control import request
from tests.box.situations.events import hosts as events
from tests.box.situations.events.hand_off import expect_status

WITHDRAWAL_S: Final = 0.3  # The time in which the router withdraws a dead host.
NO_CARRIER_S: Final = 1.0
RESPONSE_S: Final = 0.3  # The time in which a proxy responds to the requests that it has.
ENDLESS_BYTES: Final = 1 << 30
DROP_TCP: Final = """nft -f - <<'END'
table inet dying {
 chain input { type filter hook input priority 0; iif != lo meta l4proto tcp drop; }
}
END
"""


def wait_joined(pop: Pop, host: int) -> None:
    """Waits until a host's agent has attached its program, and sees another host alive."""

    def has_joined(status: dict) -> bool:
        return status["attached"] and any(
            member["state"] == "alive" for member in status["members"]
        )

    expect_status(pop.stage, host, has_joined, "peer")


def move_all(pop: Pop) -> None:
    """Moves every client, and none back to its first host.

    A stalled client that returned would resume at its next retransmission. Its wait would then
    double if one play were only slightly slower than the other.
    """
    first, *others = sorted(pop.next_hops)
    pop.set_next_hops([*others, first])


def _next_hops_change(pop: Pop, _host: int) -> None:
    """Swaps the first two next hops, so that the connections of the others stay where they are."""
    first, second, *others = pop.next_hops
    pop.set_next_hops([second, first, *others])


def _proxy_pauses(pop: Pop, host: int) -> None:
    visits.arrive(pop, f"visitors while host {host} pauses", paused=[host])


def _proxy_reloads(pop: Pop, host: int) -> None:
    pop.stage.excuse(host)  # It closes idle connections, and resets a request that is in flight.
    process, reload, _ = pop.proxies[host]
    process.send(reload)


def _proxy_stops(pop: Pop, host: int) -> None:
    pop.stage.excuse(host)
    pop.true_problems |= {"no_listener", "proxy_down", "not_announced"}
    pop.out_of_service.add(host)
    process, _, stop = pop.proxies[host]
    process.send(stop)


def _agent_restarts(pop: Pop, host: int) -> None:
    if pop.has_agent(host):
        pop.box.agent(host).stop(SIGHUP)
    pop.true_problems.discard(f"agent_down_{host}")
    pop.stage.spawn_agents([host])
    wait_joined(pop, host)


def _agent_reloads(pop: Pop, host: int) -> None:
    if pop.has_agent(host):
        request(pop.box, host, "reload")


def _host_added(pop: Pop, _host: int) -> None:
    spare = pop.spares.pop(0)
    if not pop.nodes:
        pop.stage.start_agents([spare])
    for host in filterfalse(pop.has_agent, pop.next_hops):
        # It does not learn of the new host, and so does not answer that one's probes.
        pop.true_problems |= {f"way_to_{host}", f"host_dead_{host}"}
    pop.set_next_hops([*pop.next_hops, spare])


def make_downloads_endless(pop: Pop) -> None:
    """Prepares a play in which a host dies; see `_host_dies`."""
    os.truncate(pop.box.folder / "content" / "long", ENDLESS_BYTES)


def _host_dies(pop: Pop, host: int) -> None:
    """Powers a host off, with its clients in the same states in both plays.

    A client that awaits a response sends nothing, and so never learns of the death, with or without
    agents. Chance must not decide which clients these are. The host therefore first stops
    acknowledging requests, and answers those that it has. Downloads are endless, so none ends now.
    """
    pop.true_problems.add(f"host_dead_{host}")
    pop.without_carrier.add(host)
    pop.box.shell(host, DROP_TCP)
    time.sleep(RESPONSE_S)
    pop.ip(host, "".join(f"link set {device} down\n" for device in pop.uplinks))
    events.power_fails(host)(pop.stage)
    time.sleep(WITHDRAWAL_S)
    pop.set_next_hops([hop for hop in pop.next_hops if hop != host])


def _carrier_lost(pop: Pop, host: int) -> None:
    """Meanwhile the addresses are gone, because systemd-networkd removes its own."""
    own = pop.addresses(host).replace("replace", "del").replace(" nodad", "").splitlines()
    pop.without_carrier.add(host)
    pop.was_unreachable.add(host)
    events.link_is("down", host)(pop.stage)
    pop.ip(host, "".join(f"{line}\n" for line in own if line.startswith("addr")))
    time.sleep(NO_CARRIER_S)
    events.link_is("up", host)(pop.stage)
    pop.ip(host, pop.addresses(host))
    time.sleep(NO_CARRIER_S)  # The kernel reports a change of carrier at most once a second.
    pop.without_carrier.remove(host)


OF_AGENTS: Final = {"agent-restarts": _agent_restarts, "agent-reloads": _agent_reloads}
EVENTS: Final[dict[str, Callable[[Pop, int], None]]] = {
    "next-hops-change": _next_hops_change,
    "proxy-pauses": _proxy_pauses,
    "proxy-reloads": _proxy_reloads,
    "proxy-stops": _proxy_stops,
    **OF_AGENTS,
    "host-added": _host_added,
    "host-dies": _host_dies,
    "carrier-lost": _carrier_lost,
}
