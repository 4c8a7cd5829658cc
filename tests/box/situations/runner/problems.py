# SPDX-License-Identifier: BSD-2-Clause
"""Finds the problems that the agents report although no action of the situation explains them."""

from __future__ import annotations

from typing import Final

from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.situation import SLOW_PROXY_PORT, Situation

AT_START: Final = ("alone",)  # The first agent is alone until the second one runs.
NO_AGENT: Final = ("agent_down", "unheard")
UNREACHABLE: Final = ("host_dead", "hosts_missing", "way_to", "way_from", *NO_AGENT)
SPLIT: Final = ("unowned_strays", *UNREACHABLE)
LINK_DOWN: Final = ("interface_down", *UNREACHABLE)
NO_PROXY: Final = ("no_listener", "proxy_down")

EXPLAINED: Final[dict[str, tuple[str, ...]]] = {
    "address_changes": ("address_gone", *UNREACHABLE),
    "agent_crashes_again_and_again": NO_AGENT,
    "agent_out_of_memory": NO_AGENT,
    "agents_ended": NO_AGENT,
    "agents_killed": NO_AGENT,
    "agents_signalled": NO_AGENT,
    "agents_upgraded": NO_AGENT,
    "another_key": ("bad_seal", "unowned_strays"),
    "firewall_rejects": ("taker_failing",),
    "host_is_frozen": UNREACHABLE,
    "hosts_isolated": SPLIT,
    "hypervisors_track_connections": ("answers_lost",),
    "key_rotated": ("keys_differ",),
    "link_flaps": LINK_DOWN,
    "link_is": LINK_DOWN,
    "port_forwards": UNREACHABLE,
    "power_fails": UNREACHABLE,
    # An agent ignores resets for a while after a boot, but a box cannot restart the kernel's clock.
    "power_returns": ("unowned_strays",),
    "proxy_crashes": NO_PROXY,
    "proxy_drained": NO_PROXY,
    "proxy_signalled": NO_PROXY,
    "proxy_stops": NO_PROXY,
    "replies_leave_unseen": ("answers_unseen",),
    "service_missing": ("service_missing", "unowned_strays"),
    "switch_drops": SPLIT,
    "udp_maps_filled": ("table_full",),
    "udp_service_removed": ("service_missing",),
    "unrecognized_host": SPLIT,
    "vips_are": ("vip_gone", "unowned_strays"),
}
"""Maps the name of an action, or of the function that returns it, to the problems it may cause."""


def unexplained(situation: Situation, play: Play) -> list[str]:
    """Describes each false alarm of a play."""
    if situation.problems is None:
        return []
    expected = {*AT_START, *situation.problems}
    if all(one.vip_port != SLOW_PROXY_PORT for one in (*situation.clients, *situation.mix)):
        expected.add("no_listener")  # That service is configured, but runs only for its clients.
    for action in (*situation.before, *(event.do for event in situation.events)):
        expected.update(EXPLAINED.get(getattr(action, "__qualname__", "").partition(".")[0], ()))
    return [f"false alarm: {code}" for code in play.problems if code not in expected]
