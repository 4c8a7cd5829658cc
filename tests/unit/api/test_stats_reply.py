# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the short reply to "stats" gives a client the agent's own snapshots."""

import json
from dataclasses import astuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyxdp_gossip as xg
from pyxdp_gossip.api.stats_reply import StatsReader, StatsWriter

SERVICES = [
    xg.Service("198.51.100.1", port, "udp", forward=forward)
    for port in (80, 443)
    for forward in ("on", "observe")
]
COUNTS = st.builds(xg.ServiceCounts, st.integers(0, 2), st.integers(0, 2))
SNAPSHOTS = st.dictionaries(st.sampled_from(SERVICES), COUNTS).map(
    lambda services: xg.Statistics({"passed_own": 3}, services)
)


def read(reader, writer, stats):
    """Returns the client's snapshot, and the reply."""
    replies = []

    def send(_, **request):
        replies.append(writer.reply(stats, request))
        return json.loads(json.dumps(replies[0]))

    return reader.read(send), replies[0]


@given(st.lists(st.tuples(SNAPSHOTS, st.sampled_from(["", "", "restart"]))))
def test_client_follows_changes_of_services_counts_and_agents(steps):
    reader, writer, results = StatsReader(), StatsWriter(), []
    for stats, event in steps:
        writer = StatsWriter() if event else writer
        results.append(read(reader, writer, stats)[0])
    for (stats, _), result in zip(steps, results, strict=True):
        assert result == stats
        assert list(map(astuple, result.services)) == list(map(astuple, stats.services))


@pytest.mark.parametrize("count", [0, 1])
def test_unchanged_services_are_listed_once(count):
    reader, writer = StatsReader(), StatsWriter()
    stats = xg.Statistics({}, dict.fromkeys(SERVICES[:count], xg.ServiceCounts()))
    assert ["list" in read(reader, writer, stats)[1] for _ in range(2)] == [True, False]
