# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the last line of a drain's wait permits only what is safe on a quiet site."""

import pytest

from pyxdp_gossip.cli.drain import BOTH, Progress, _advice, _final_text
from tools.paths import ROOT

HANDS_OFF = {"draining": True, "hand_off": True, "services": [{"takers": [2]}]}


def last_words(status, advice=""):
    return _final_text(Progress(0.0, status, 0, BOTH, advice), [], for_router=False)


def test_host_that_hands_off_prints_the_manuals_line():
    assert f"\n{last_words(HANDS_OFF)}\n" in (ROOT / "docs/guide/operating.md").read_text()


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"hand_off": False}, id="no hand-off"),
        pytest.param({"services": [{"takers": [2]}, {"takers": []}]}, id="no taker"),
        pytest.param({"services": [{"takers": [2]}, {}]}, id="plain UDP"),
        pytest.param({"draining": False}, id="undrained meanwhile"),
    ],
)
def test_proxy_must_wait_for_the_router_if_new_clients_would_stay_here(change):
    assert last_words(HANDS_OFF | change).startswith(
        "No session is left. Before you stop the proxy or the machine, check"
    )


def test_ignored_checkers_are_named_before_the_last_line():
    first, last = last_words(HANDS_OFF, _advice([], ["192.0.2.7"])).splitlines()
    assert first.startswith("ignored as health checkers: 192.0.2.7; ")
    assert last == last_words(HANDS_OFF)
