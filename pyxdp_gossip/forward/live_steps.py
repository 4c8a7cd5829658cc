# SPDX-License-Identifier: BSD-2-Clause
"""Holds the text of the explanation steps that only a running host has."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyxdp_gossip.forward.explanation import Step, Wording

FAILED: Final = "Has the session's owner failed?"
RESETS: Final = "Is the client reset now?"
UNOWNED: Final = "Has the search for an owner ended?"
LIMIT: Final = "Does the flood rate limit allow it?"
CERTAIN: Final = "Could the XDP program decide differently?"
TIMED: Final = "The rest depends on timing, and shows the verdict for a packet that arrives now."
LATER: Final = "It is flooded, and a later packet may cause the reset."
AS_MISS: Final = "The packet is treated as a miss."

LIVE_WORDINGS: Final[Mapping[str, Wording]] = {
    "other_mac": Wording(
        "Is the frame addressed to this host?",
        "No, it has the MAC address of another host or a router.",
        "A switch flooded it, so it is not forwarded.",
    ),
    "owner_down": Wording(FAILED, "Yes, host {host} is down or has left the POP.", TIMED),
    "owner_unreachable": Wording(FAILED, "Yes, host {host} is unreachable from here.", TIMED),
    "owner_restarted": Wording(
        FAILED, "Yes, host {host} restarted or rejoined without the session.", TIMED
    ),
    "policy_lapsed": Wording(
        RESETS, "Not because of that failure, since this host's agent is not running.", AS_MISS
    ),
    "lost_needs_query": Wording(
        RESETS, "Not because of that failure, since a host may still serve the client.", AS_MISS
    ),
    "lost_rst": Wording(RESETS, "No, the packet is itself a reset.", "It needs no reply."),
    "lost_first": Wording(RESETS, "No, this is its first packet here since the failure.", LATER),
    "lost_no_data": Wording(
        RESETS,
        "No, the segment has no data.",
        "A host may still serve the client, so only retransmitted data causes a reset.",
    ),
    "lost_too_early": Wording(RESETS, "No, another host may still claim the session.", LATER),
    "grace_unreachable": Wording(
        RESETS, "No, the owner may become reachable during the grace period.", LATER
    ),
    "grace": Wording(RESETS, "No, the owner may return during the grace period.", LATER),
    "lost_expired": Wording(
        RESETS,
        "Yes, the grace period is over and no other host has claimed the session.",
        "The local stack gets the packet, and resets a TCP client.",
    ),
    "unclaimed": Wording(
        UNOWNED,
        "Yes, no host claimed the session after an earlier packet was flooded.",
        "The local stack gets the packet, and resets a TCP client.",
    ),
    "no_agent": Wording(
        UNOWNED,
        "Yes, the client keeps retransmitting, and no agent is running to query the hosts.",
        "The local stack gets the segment, and resets the client.",
    ),
    "searching": Wording(
        UNOWNED,
        "Not yet, but this depends on timing.",
        "If no host claims the session, a later packet goes to the local stack (passed_unowned, "
        "or passed_known just after the agent has reset the client).",
    ),
    "over_limit": Wording(
        LIMIT, "No, the limit is reached at this moment.", "It is dropped, and the client waits."
    ),
    "maybe_over_limit": Wording(
        CERTAIN,
        "Yes, a flood rate limit is reached at this moment.",
        "The packet is dropped if that limit applies to its flow (miss_over_budget_new or "
        "miss_over_budget_seen), which is not checked here.",
    ),
    "maybe_relayed": Wording(
        CERTAIN,
        "Yes, because there is no flood group.",
        "Unless an AF_XDP loop is running to send the copies, another host floods the packet "
        "(miss_relayed).",
    ),
    "maybe_repeated_syn": Wording(
        CERTAIN,
        "Yes, if the SYN is a retransmission, which is not checked here.",
        "This host then accepts the connection itself (passed_syn).",
    ),
    "maybe_repeated_data": Wording(
        CERTAIN,
        "Yes, if the client keeps retransmitting this segment, which is not checked here.",
        "This host's agent is not running, so the segment is then flooded (miss_flooded).",
    ),
}
"""Maps each step's name to its text. An answer may contain the placeholder {host}."""


def live_step(name: str, host: int | None = None) -> Step:
    """Returns the step with this name. `host` is the failed owner."""
    wording = LIVE_WORDINGS[name]
    return Step(name, wording.question, wording.answer.format(host=host), wording.reason)
