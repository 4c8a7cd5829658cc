# SPDX-License-Identifier: BSD-2-Clause
"""Compares an explanation with the forwarder's result."""

from __future__ import annotations

import pyxdp_gossip as xg
from pyxdp_gossip.forward.stats import SENTENCES, VERDICTS

DELIVERED = {
    "delivered_stray", "delivered_syn", "delivered_udp", "delivered_flood", "delivered_icmp",
}  # fmt: skip
# Maps the last step of an explanation to the verdicts that may follow it.
LEADS_TO = {
    "not_ip": {"passed_not_ip"},
    "truncated": {"passed_unparsed"},
    "bad_header": {"passed_unparsed"},
    "not_transport": {"passed_unparsed"},
    "fragment": {"passed_fragment", "fragment_unknown"},
    "tiny_fragment": {"dropped_tiny_fragment"},
    "echo": {"passed_echo"},
    "icmp": {"passed_icmp"},
    "no_service": {"passed_no_service", "passed_icmp"},
    "no_flags": {"dropped_no_flags"},
    "absent": {"passed_syn", "passed_udp_new", "passed_icmp_own"},
    "unowned": {"passed_unowned", "passed_icmp_own"},
    "own": {"passed_own", "passed_icmp_own"},
    "syn_for_program": {"passed_syn"},
    "other_closed": {"passed_syn"},
    "kernel_assumed": {"passed_own", "passed_icmp_own"},
    "kernel_knows": {"passed_own", "passed_stale_entry", "passed_known", "passed_icmp_own"},
    "owner_no_headers": {"passed_syn"},
    "owner_empty_headers": {"miss_no_flood"},
    "flood_no_headers": {"miss_no_flood", "icmp_dropped", "misdirected_dropped"},
    "id_here": {"passed_udp_new", "passed_own", "passed_stale_entry"},
    "id_no_way": {"passed_udp_new", "passed_own"},
    "id_nobody": {"passed_udp_new", "passed_own"},
    "fits": {
        "stray_forwarded",
        "syn_forwarded",
        "miss_flooded",
        "icmp_forwarded",
        "icmp_flooded",
        "quic_forwarded",
        "misdirected_flooded",
    },
    "wanted": {"passed_syn", "passed_own", "passed_udp_new"},
    "exempt": {"passed_exempt"},
    "no_taker": {"passed_no_taker"},
    "new_quic": {"passed_udp_new"},
    "fragmented": {"fragmented"},
    "too_big": {"too_big", "too_big_answered"},
    "tunnel_cut": {"tunnel_malformed"},
    "no_sender": {"tunnel_bad_source"},
    "wrong_cookie": {"tunnel_bad_cookie"},
    "unsound": {"tunnel_malformed"},
    "probe_to_group": {"tunnel_malformed"},
    "probe": {"probe_answered"},
    "probe_malformed": {"tunnel_malformed"},
    "path_probe": {"path_probed"},
    "question": {"probe_answered"},
    "question_refused": {"tunnel_malformed", "tunnel_no_service"},
    "inner_unread": {"tunnel_malformed"},
    "inner_fragment": {"fragment_refused"},
    "inner_no_service": {"tunnel_no_service"},
    "flooded_syn": {"flood_syn"},
    "kernel_not_asked": {"flood_unknown", "icmp_unknown"},
    "kernel_unknown": {"flood_unknown", "icmp_unknown"},
    "hop_before": {"misdirected_dropped"},
    "observes": {"observed_stray", "observed_miss", "observed_icmp", "observed_drop"},
    "ecn_kept": DELIVERED,
    "ecn_changed": DELIVERED,
    "ecn_lost": {"tunnel_ecn_dropped"},
    "no_headroom": {"no_headroom"},
}


def agrees(explanation: xg.Explanation, verdict: str, output: bytes) -> bool:
    """Returns whether the explanation matches the forwarder's result, and is consistent."""
    return (
        (explanation.ending, explanation.output) == (verdict, output)
        and explanation.action == VERDICTS[verdict]
        and explanation.sentence == SENTENCES[verdict]
        and verdict in LEADS_TO[explanation.steps[-1].name]
    )
