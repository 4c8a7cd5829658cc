# SPDX-License-Identifier: BSD-2-Clause
"""Tests the pages of `pyxdp-gossip top`: rates between two samples, at any terminal size."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip.cli import status_view
from pyxdp_gossip.cli.top.page import HOST_COLUMNS, KEYS, ORDERS, SERVICE_COLUMNS, ScreenTable, page
from pyxdp_gossip.cli.top.sample import Sample
from pyxdp_gossip.forward.stats import NAMES, ServiceCounts, Statistics
from pyxdp_gossip.session import Service
from tools.paths import ROOT

WEB = Service(ip_address("198.51.100.1"), 443, "tcp")
SECOND = 1_000_000_000


def host(number: int, sessions: int, strays: int | None) -> dict[str, Any]:
    table = None if strays is None else {"v4": 0.5, "v6": 0.01}
    return {
        "host": number, "address": f"10.8.0.{number}", "state": "alive", "sessions": sessions,
        "strays_per_s": strays, "table": table, "budget": 0.02, "problems": 0,
    }  # fmt: skip


def sample(second: int, *, hosts: int = 3, answers: bool = True, blind: str = "") -> Sample:
    """Returns a sample of a host that passes 100 packets, gets 10 strays and drops 5 per second."""
    status = host(1, 7, 30) | {
        "ready": True, "waits_for": "", "draining": False, "problems": [{"code": "clock"}],
        "members": [host(number, 100 - number, number) for number in range(2, hosts + 1)],
        "services": [{"service": str(WEB), "connections_kept": 17}],
    }  # fmt: skip
    counts = dict.fromkeys(NAMES, 0)
    counts |= {"passed_own": 100 * second, "too_big": 5 * second, "path_probed": 9 * second}
    counters = Statistics(counts, {WEB: ServiceCounts(10 * second, 2 * second)})
    return Sample(
        second * SECOND, status, answers, None if blind else counters, [(4 * second, second)], blind
    )


def test_rates_are_computed_between_two_samples() -> None:
    lines = page(sample(2), sample(6), "h", 79, 24)
    text = "\n".join(lines)
    assert "114 packets/s   2 misses/s   5 drops/s" in text
    cells = [line.split() for line in lines]
    assert ["10", "2", "60", "12", "17", "on", "tcp", "198.51.100.1:443"] in cells
    assert ["5", "30", "too_big"] in cells  # probes do not count as drops
    assert ["0", "4", "1", "18"] in cells
    assert "problems: clock" in text
    assert (len(lines), lines[-1]) == (24, KEYS)


@pytest.mark.parametrize(("order", "hosts"), [("h", "123"), ("s", "231"), ("t", "132")])
def test_hosts_are_sorted(order: str, hosts: str) -> None:
    lines = page(sample(1), sample(2), order, 79, 24)
    heading = next(number for number, line in enumerate(lines) if line.startswith("host  "))
    assert "".join(line.split()[0] for line in lines[heading + 1 : heading + 4]) == hosts


def test_page_explains_missing_data() -> None:
    gone = "\n".join(page(sample(1), sample(2, answers=False), "h", 79, 24))
    assert "not respond" in gone
    assert "too_big" in gone
    blind = "\n".join(page(sample(1), sample(2, blind="for root"), "h", 79, 24))
    assert "unavailable: for root" in blind
    assert "10.8.0.3" in blind


@given(st.integers(1, 200), st.integers(1, 60), st.integers(1, 80), st.sampled_from(list(ORDERS)))
def test_a_page_fits_any_terminal(width: int, height: int, hosts: int, order: str) -> None:
    lines = page(sample(1), sample(2, hosts=hosts), order, width, height)
    assert len(lines) == height
    assert max(map(len, lines)) <= width


def test_long_table_is_truncated_with_a_note() -> None:
    lines = page(sample(1), sample(2, hosts=40), "h", 79, 24)
    assert any(line.startswith("and ") for line in lines)
    assert any("too_big" in line for line in lines)
    table = ScreenTable(("n", " name"), [(str(number), "x") for number in range(9)])
    assert table.lines(4) == ["n  name", "0  x", "1  x", "and 7 more"]
    assert len(table.lines(10)) == 10


def test_manual_pictures_have_the_current_columns() -> None:
    pictures = ROOT / "docs" / "pictures"
    pages = (ROOT / "README.md").read_text() + (ROOT / "docs/guide/operating.md").read_text()
    commands = {
        "status": (status_view.COLUMNS, status_view.SERVICE_COLUMNS),
        "top": (HOST_COLUMNS, SERVICE_COLUMNS),
    }
    for name, wanted in commands.items():
        shown = set(re.findall(r">([^<>]+)</text>", (pictures / f"{name}.svg").read_text()))
        assert {word.strip() for words in wanted for word in words} <= shown, "run `make pictures`"
        assert f"pictures/{name}.svg" in pages
