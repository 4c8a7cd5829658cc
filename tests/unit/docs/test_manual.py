# SPDX-License-Identifier: BSD-2-Clause
"""Tests the scale of the README's chart."""

from __future__ import annotations

from xml.etree import ElementTree

from pyxdp_gossip.popbox.phase import DemoOptions
from tools import survival_chart as chart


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
