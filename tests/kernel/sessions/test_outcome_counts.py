# SPDX-License-Identifier: BSD-2-Clause
"""Tests the count of resets to which both the agent and the BPF programs add."""

from __future__ import annotations

import subprocess
import sys

import pytest

from pyxdp_gossip.agent.dataplane.maps.outcomes import AGENT_RESETS, FIELDS
from tests.kernel.dataplane_fixture import HostUnderTest

SLOT = 1
COUNTS = 500_000
OTHER_WRITER = """
import mmap, sys
from pyxdp_gossip._native import increment
fd, index, counts = map(int, sys.argv[1:])
words = memoryview(mmap.mmap(fd, mmap.PAGESIZE)).cast("Q")
print(flush=True)
for _ in range(counts):
    increment(words, index)
"""


def test_no_reset_is_lost_beside_another_writer(host: HostUnderTest) -> None:
    outcomes, fd = host.plane.maps.outcomes, host.plane.maps.by_name["outcomes"].fd
    index = FIELDS * SLOT + AGENT_RESETS
    command = [sys.executable, "-c", OTHER_WRITER, str(fd), str(index), str(COUNTS)]
    with subprocess.Popen(command, pass_fds=[fd], stdout=subprocess.PIPE) as other:
        assert other.stdout
        other.stdout.readline()
        own = 0
        while other.poll() is None:
            for _ in range(1000):
                outcomes.count_agent_reset(SLOT)
            own += 1000
    assert outcomes.agent_resets(SLOT) == own + COUNTS


def test_slot_beyond_the_map_is_refused(host: HostUnderTest) -> None:
    with pytest.raises(IndexError):
        host.plane.maps.outcomes.count_agent_reset(1 << 20)
