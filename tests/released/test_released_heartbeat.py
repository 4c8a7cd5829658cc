# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the last release's heartbeats stay on the fast path, which compares their bytes."""

import subprocess
import sys

import pytest

from tests.released import build
from tools.paths import ROOT

ENCODE = """
from ipaddress import ip_address
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.messages import Heartbeat, HostState
print(encode_message(Heartbeat(HostState.ACTIVE, 6080, 7, ip_address("10.8.0.1"), 9, 3)).hex())
"""


@pytest.mark.slow
def test_heartbeat_has_the_bytes_of_the_last_release():
    old, new = (
        subprocess.check_output([sys.executable, "-c", ENCODE], cwd=tree)
        for tree in (build.released(), ROOT)
    )
    assert old == new
