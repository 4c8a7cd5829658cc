# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the reference page lists problems, counters and metrics as in the code."""

from __future__ import annotations

import re
from pathlib import Path

from pyxdp_gossip.cli.export import collector
from pyxdp_gossip.forward.stats import NAMES
from tools import problems_page
from tools.counters_page import COUNTER_ADVICE, METRIC_ADVICE, PAGE, page


def test_counters_page_matches_the_code() -> None:
    assert PAGE.read_text() == page() == problems_page.page(), "run `make docs`"


def test_counters_page_describes_exactly_the_existing_counters() -> None:
    assert set(COUNTER_ADVICE) == set(NAMES)
    source = Path(collector.__file__).read_text()
    metrics = re.findall(r'(?:\{PREFIX\}_|_(?:gauges?|counter)\(")(\w+)"', source)
    metrics += collector.OUTCOMES
    assert set(METRIC_ADVICE) == set(metrics)
    assert all(f"| `pyxdp_gossip_{name}" in page() for name in metrics)
