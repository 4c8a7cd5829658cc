# SPDX-License-Identifier: BSD-2-Clause
"""Checks the golden packets against the Python reference model."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.golden.observed import ALL_SLOTS, observed_rows
from tests.golden.packets import plain_rows
from tests.golden.quic import quic_rows
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import tunnel_rows
from tests.golden.world import golden_world
from tests.model.data_path import run
from tools.paths import ROOT

# The verdicts that no golden packet can produce. They need a local socket, an earlier fragment, an
# exhausted rate limit, a frame without headroom, a failed host, a retransmitting client, another
# host's MAC address, a POP without a flood group, a hand-off, or a fault in an AF_XDP loop.
NEED_A_KERNEL = {
    "handed_off",
    "passed_no_taker",
    "passed_exempt",
    "passed_other_host",
    "passed_lost",
    "miss_waits",
    "passed_known",
    "udp_returned",
    "syn_returned",
    "fragment_forwarded",
    "fragment_over_budget",
    "delivered_fragment",
    "delivered_stray",
    "delivered_flood",
    "miss_over_budget_new",
    "miss_over_budget_seen",
    "miss_relayed",
    "no_headroom",
    "overtaken",
    "fragment_no_frames",
    "loop_stale",
    "loop_lost",
    "chain_refused",
    "merged_lost",
}
UNUSED = {"no_checksum"}  # csrc/packet/stats.h has the reason.
NEED_A_LOOP = {"fragmented"}  # tests/golden/cutting.py and fragmenting.py


ROWS = {
    "plain": plain_rows(),
    "too big": too_big_rows(),
    "tunnel": tunnel_rows(),
    "QUIC": quic_rows(),
    "observed": observed_rows(),
}


@pytest.mark.parametrize("kind", ROWS)
def test_the_model_agrees_with_every_golden_packet(kind: str) -> None:
    found = []
    for golden in ROWS[kind]:
        world = golden_world(agent_alive=golden.agent_alive, flood=golden.flood)
        world.observed = ALL_SLOTS if kind == "observed" else frozenset()
        verdict, output = run(world, golden.frame)
        if (verdict, output) != (golden.ending, golden.output):
            found.append(f"{golden.description}: {golden.ending}, the model says {verdict}")
    assert found == []


def test_golden_descriptions_are_unique() -> None:
    names = Counter(
        golden.description for kind, rows in ROWS.items() if kind != "observed" for golden in rows
    )
    assert [name for name, times in names.items() if times > 1] == []


def all_verdicts() -> set[str]:
    """Returns the names of all verdicts, as listed in stats.h."""
    text = (ROOT / "csrc" / "packet" / "stats.h").read_text()
    section = text[text.index("XG_VERDICTS(X)") : text.index("XG_SIDE_COUNTERS(X)")]
    return set(re.findall(r"^\tX\((\w+), (?:PASS|DROP|TX),", section, re.MULTILINE))


def test_every_verdict_has_a_golden_packet_or_needs_a_kernel() -> None:
    shown = {golden.ending for rows in ROWS.values() for golden in rows}
    assert shown <= all_verdicts()
    assert all_verdicts() - shown == NEED_A_KERNEL | UNUSED | NEED_A_LOOP


def test_decision_table_names_every_verdict_and_only_existing_tests() -> None:
    page = (ROOT / "docs/internals/decision-table.md").read_text()
    code = set(re.findall(r"`([^`]+)`", page))
    assert all_verdicts() - code == UNUSED
    tests = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    rows = {word for word in code if re.fullmatch(r"(test_\w+|\w+_rows)", word)}
    assert {word for word in rows if f"def {word}(" not in tests} == set()
    files = {word for word in code if re.fullmatch(r"\w+/[\w/.]+", word)}
    assert {word for word in files if not (ROOT / word).exists()} == set()
