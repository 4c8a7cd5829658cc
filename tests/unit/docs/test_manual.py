# SPDX-License-Identifier: BSD-2-Clause
"""Tests the length of the operators' pages, and the scale of the README's chart."""

from __future__ import annotations

import re
from xml.etree import ElementTree

from pyxdp_gossip.popbox.phase import DemoOptions
from tools import survival_chart as chart
from tools.paths import ROOT

WORDS_MAX = 10_000  # An operator can read this in one evening.


def test_operators_pages_stay_within_their_word_limit() -> None:
    table = (ROOT / "README.md").read_text().partition("| for operators |")[2].partition("\n\n")[0]
    pages = ["README.md", *re.findall(r"\]\((.*?)\)", table)]
    words = {page: len((ROOT / page).read_text().split()) for page in pages}
    assert "docs/operating.md" in words
    assert sum(words.values()) <= WORDS_MAX, words


def test_survival_chart_draws_each_run_to_scale() -> None:
    without = chart.Run([(0, 400), (1, 200), (2, 0)], ["remove"])
    with_agents = chart.Run([(0, 400), (2, 400)], ["remove"])
    picture = ElementTree.fromstring(chart.svg(without, with_agents, DemoOptions(connections=400)))
    paths = {element.get("stroke"): element.get("d") for element in picture}
    left, right, top, bottom = chart.LEFT_PX, chart.RIGHT_PX, chart.TOP_PX, chart.BOTTOM_PX
    middle = f"H{(left + right) // 2}V{(top + bottom) // 2}"
    assert paths[chart.WITHOUT] == f"M{left} {top}{middle}H{right}V{bottom}"
    assert paths[chart.WITH] == f"M{left} {top}H{right}V{top}"
    assert {"without: 0", "with pyxdp-gossip: 400"} <= set(picture.itertext())
