# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a healthy `Node` prints nothing, although its warnings go to standard error."""

import sys
from collections.abc import Callable

import pytest

from tests.box.lab import LabBox
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
import pyxdp_gossip as xg

with xg.Node(sys.argv[1]) as node:
    assert node.wait_synced() and node.members()
    assert node.status()["problems"] == []
    node.drain()
    node.undrain()
"""


def test_healthy_node_prints_nothing(make_box: Callable[..., LabBox]) -> None:
    box = make_box(hosts=2)
    box.start_agent(1)
    box.agent(2).configure({})
    node = box.start_on_host(2, "node", [sys.executable, "-c", PROGRAM, str(box.agent(2).config)])
    assert (node.popen.wait(WAIT_TIMEOUT_S), node.log.read_text()) == (0, "")
