# SPDX-License-Identifier: BSD-2-Clause
"""Holds the text of the explanation steps that only a running host has."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyxdp_gossip.forward.explanation import Step, Wording

FAILED: Final = "Has the session's owner failed?"
RESETS: Final = "Is the client reset now?"
UNOWNED: Final = "Has the search for the session's owner ended?"
LIMIT: Final = "Does the rate limit allow sending the packet to all hosts?"
CERTAIN: Final = "Could the real verdict differ from this explanation?"
TIMED: Final = "The next steps depend on timing. They apply to a packet that arrives now."
LATER: Final = "The packet is sent to all hosts. A later packet may cause a reset."
AS_MISS: Final = "The packet is handled as if its owner were unknown."

LIVE_WORDINGS: Final[Mapping[str, Wording]] = {
    "other_mac": Wording(
        "Is the frame addressed to this host?",
        "No, it has the MAC address of another host or a router.",
        "A switch sent the frame to all its ports, so this host does not forward it.",
    ),
    "owner_down": Wording(FAILED, "Yes, host {host} is down or has left the POP.", TIMED),
    "owner_unreachable": Wording(FAILED, "Yes, host {host} is unreachable from here.", TIMED),
    "owner_restarted": Wording(
        FAILED,
        "Yes, host {host} has restarted or rejoined the POP, and no longer has the session.",
        TIMED,
    ),
    "policy_lapsed": Wording(
        RESETS,
        "The owner's failure causes no reset while this host's agent is not running.",
        AS_MISS,
    ),
    "lost_needs_query": Wording(
        RESETS,
        "The owner's failure alone causes no reset, because some host may still serve the client.",
        AS_MISS,
    ),
    "lost_rst": Wording(RESETS, "No, the packet is itself a reset.", "It needs no reply."),
    "lost_first": Wording(
        RESETS,
        "No, this is the client's first packet to arrive here since the owner failed.",
        LATER,
    ),
    "lost_no_data": Wording(
        RESETS,
        "No, the segment has no data.",
        "Some host may still serve the client, so this host waits for retransmitted data before "
        "it resets the client.",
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
        "Yes, an earlier packet was sent to all hosts, and no host claimed the session.",
        "The local stack gets the packet, and resets a TCP client.",
    ),
    "no_agent": Wording(
        UNOWNED,
        "Yes. The client's retransmissions went unanswered, and the search cannot continue "
        "without a running agent.",
        "The local stack gets the segment, and resets the client.",
    ),
    "searching": Wording(
        UNOWNED,
        "Not yet: a host may still claim the session.",
        "If no host claims the session, a later packet goes to the local stack. It is counted as "
        "passed_unowned, or as passed_known if the agent has just reset the client.",
    ),
    "over_limit": Wording(
        LIMIT,
        "No, this host has reached its rate limit for sending packets to all hosts.",
        "The packet is dropped, and the client is not reset.",
    ),
    "maybe_over_limit": Wording(
        CERTAIN,
        "Yes, a rate limit for packets that are sent to all hosts is currently reached.",
        "If that limit applies to this flow, the packet is dropped and counted as "
        "miss_over_budget_new or miss_over_budget_seen.",
    ),
    "maybe_relayed": Wording(
        CERTAIN,
        "Yes, because there is no multicast group through which to reach all hosts.",
        "An AF_XDP loop sends a copy to each host. If no loop is running, another host is asked "
        "to send the copies (miss_relayed).",
    ),
    "maybe_repeated_syn": Wording(
        CERTAIN,
        "Yes, if this SYN is a retransmission. `explain` cannot detect that.",
        "This host accepts a retransmitted SYN itself (passed_syn).",
    ),
    "maybe_repeated_data": Wording(
        CERTAIN,
        "Yes, if the client keeps retransmitting this segment. `explain` cannot detect that.",
        "While this host's agent is not running, such a segment is sent to all hosts "
        "(miss_flooded).",
    ),
}
"""Maps each step's name to its text. An answer may contain the placeholder {host}."""


def live_step(name: str, host: int | None = None) -> Step:
    """Returns the step with this name. `host` is the failed owner."""
    wording = LIVE_WORDINGS[name]
    return Step(name, wording.question, wording.answer.format(host=host), wording.reason)
