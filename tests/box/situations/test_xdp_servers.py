# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the example proxy keeps its clients in a POP."""

from dataclasses import replace

import pytest

from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.runner.stage import play


@pytest.mark.slow
@pytest.mark.usefixtures("no_box")
def test_example_proxy_keeps_its_clients_through_changes_and_a_drain():
    situation = replace(SITUATIONS["AF_XDP: proxy with a node, IPv4"], mix=(), settle_s=1)
    assert play(situation, has_agents=True).unmet == []
