# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the log events agree between the source, the event list and monitoring.md."""

from __future__ import annotations

from pyxdp_gossip.agent.log.events import EVENTS
from tests import log_calls
from tools.paths import ROOT

PAGE = ROOT / "docs/reference/monitoring.md"


def test_every_log_call_uses_a_listed_event() -> None:
    assert sorted(log_calls.events()) == sorted(EVENTS)


def test_the_reference_page_has_each_event_with_its_fields() -> None:
    page = PAGE.read_text().partition("\n| event | fields | meaning |\n")[2]
    rows = ["|---|---|---|"]
    for event, fields in sorted(log_calls.events().items(), key=lambda entry: entry[0].lower()):
        names = ", ".join(f"`{name}`" for name in fields)
        rows.append(f"| `{event}` | {names} | {EVENTS[event][:1].upper()}{EVENTS[event][1:]}. |")
    print(*rows, sep="\n")  # On a failure, paste this output into the page.
    assert page.partition("\n\n")[0].splitlines() == rows
