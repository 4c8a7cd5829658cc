# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the session tables grow under load, and that a table that was full recovers."""

import json
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from pyxdp_gossip.agent.dataplane.settings import SESSIONS_PER_BUCKET
from pyxdp_gossip.agent.sessions.table_sizes import GROW_AT
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.host_maps import forwarding_program, program_id
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.other_agents import other_agents
from tests.box.pop import AGENTS, RunningPop, assert_nothing_broke, change_hops
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSIONS = 64
SMALL = {"table": {"sessions_v4": SESSIONS, "sessions_v6": SESSIONS}}


@pytest.fixture
def growing_agents() -> Iterator[None]:
    """Makes the configured sizes the initial ones."""
    with other_agents(grow=True):
        yield


@pytest.fixture
def opened() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def connect(box: LabBox, stack: ExitStack, count: int, family: int = 4) -> dict[Connection, int]:
    """Opens connections, and maps each to its host."""
    made = [stack.enter_context(closing(Connection(box, family))).connect() for _ in range(count)]
    return {connection: connection.ask() for connection in made}


def bpftool(*words: str):
    return json.loads(run("reading BPF objects", ["bpftool", "-j", *words]))


def table_ids(box: LabBox, host: int) -> set[int]:
    """Returns the ids of the session tables that a host's XDP program reads."""
    used = bpftool("prog", "show", "id", str(forwarding_program(box, host)))["map_ids"]
    return {bpf_map["id"] for bpf_map in bpftool("map", "show") if bpf_map["id"] in used and
            bpf_map.get("name", "").startswith("sessions")}  # fmt: skip


def sizes_of(tables: set[int]) -> dict[str, int]:
    """Returns the sessions that grown tables are sized for. A map's first element is a header."""
    maps = (bpftool("map", "show", "id", str(table)) for table in tables)
    return {
        bpf_map["name"].replace("sessions", "v"): int(
            (bpf_map["max_entries"] - 1) * SESSIONS_PER_BUCKET
        )
        for bpf_map in maps
    }


@pytest.mark.usefixtures("growing_agents")
def test_tables_grow_while_connections_move(make_box: MakeBox, opened: ExitStack) -> None:
    box, settings = make_box(hosts=2), {**SMALL, "dataplane": {"silence_s": 30}}
    pop = opened.enter_context(closing(RunningPop(box, AGENTS, settings)))
    first_tables, attached = table_ids(box, 1), program_id(box, 1)

    def has_room(host: int) -> bool:
        """Returns whether the sessions call for no further growth, which may take several steps."""
        sizes = box.status(host)["sessions_max"]
        return GROW_AT * sizes["v4"] >= 300 + 40 and GROW_AT * sizes["v6"] >= 300

    with Crowd(box, connections=40, seed=1) as crowd:
        crowd.wait_ready()
        owners = connect(box, opened, 300) | connect(box, opened, 300, 6)

        def have_grown() -> bool:
            change_hops(box, 1, 1, crowd)
            return all(map(has_room, box.host_ids))

        wait_for(have_grown, "all tables have grown")
        assert_nothing_broke(crowd.finish())
    pop.close()  # The test's own descriptors would keep the first tables alive.
    wait_for(
        lambda: not first_tables & {bpf_map["id"] for bpf_map in bpftool("map", "show")},
        "the first tables are freed",
    )

    box.agent(1).stop(signal.SIGHUP)
    grown_tables = table_ids(box, 1)
    box.start_agent(1, settings)
    assert "maps adopted" in box.agent(1).log.read_text()
    assert table_ids(box, 1) == grown_tables
    assert box.status(1)["sessions_max"] == sizes_of(grown_tables)
    assert has_room(1)
    assert program_id(box, 1) == attached, "the driver must not get a new program"

    def are_forwarded_by_the_tables(host: int) -> bool:
        box.set_next_hops([host])
        before = box.agent_stats(host)["dataplane"]
        assert {connection: connection.ask() for connection in owners} == owners
        after = box.agent_stats(host)["dataplane"]
        assert after["stray_forwarded"] > before["stray_forwarded"]
        return after["miss_flooded"] == before["miss_flooded"]

    for host in box.host_ids:
        wait_for(lambda host=host: are_forwarded_by_the_tables(host), f"host {host} floods nothing")


@pytest.mark.usefixtures("growing_agents")
@pytest.mark.parametrize("family", [4, 6])
def test_joining_host_sizes_its_tables_before_it_loads_them(
    make_box: MakeBox, opened: ExitStack, family: int
) -> None:
    box = make_box(hosts=2)
    box.set_next_hops([1])
    box.start_agent(1, {"table": {"sessions_v4": 4096, "sessions_v6": 4096}})
    connect(box, opened, 5 * SESSIONS, family)
    wait_for(lambda: box.status(1)["sessions"] >= 5 * SESSIONS, "host 1 has them all")
    box.start_agent(2, SMALL)
    wait_for(lambda: box.agent_stats(2)["gossip"]["shards_received"], "the snapshot has arrived")
    counted = box.agent_stats(2)["gossip"]
    assert counted["records_refused"] == 0
    assert counted["records_applied"] >= 5 * SESSIONS


def test_table_of_configured_size_stays_and_becomes_complete_again(
    make_box: MakeBox, opened: ExitStack
) -> None:
    box = make_box(hosts=2)
    pop = opened.enter_context(closing(RunningPop(box, AGENTS, SMALL)))
    box.set_next_hops([1])
    with ExitStack() as filling:
        connect(box, filling, 3 * SESSIONS)
        wait_for(lambda: box.agent_stats(2)["gossip"]["records_refused"], "a full table")
        idle = connect(box, opened, SESSIONS // 2)
        assert box.status(1)["sessions_max"]["v4"] == SESSIONS
    for connection in idle:
        pop.wait_owner(session_of(connection.port), 1)
