# SPDX-License-Identifier: BSD-2-Clause
"""Tests that sessions survive agents that start late, die, freeze, leave or share a host id."""

import json
import os
import sys

import pytest

from pyxdp_gossip.popbox import Box, BoxError, agents, leftovers
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.host_maps import forwarding_program, program_id
from tests.box.kept import SETTINGS, KeepPop, MakeBox
from tests.box.pop import (
    AGENTS,
    RunningPop,
    assert_nothing_broke,
    change_hops,
    nothing_misdelivered,
)
from tests.box.traffic import Connection, session_of, start_storm
from tests.kernel.tc_programs import tc_programs
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

STORM_PACKETS = 150_000
STORM_RATE_LIMIT_PPS = 500
SHORT_LINGER = """
import sys
from dataclasses import replace
from pyxdp_gossip import cli
from pyxdp_gossip.agent.sessions import sessions
from pyxdp_gossip.config import gossip as config
sessions.SWEEPS = 4  # a table is swept in a second
config.PRESETS = {name: replace(timing, linger_s=2) for name, timing in config.PRESETS.items()}
sys.argv[0] = "pyxdp-gossip"
cli.main()
"""


def state_of(box: Box, observer: int, host: int) -> str | None:
    """Returns the member state of `host` as the agent of `observer` reports it."""
    members: dict[str, str] = box.agent_stats(observer)["members"]
    return members.get(str(host))


def wait_state(box: Box, observer: int, host: int, state: str) -> None:
    wait_for(
        lambda: state_of(box, observer, host) == state, f"host {observer} says {state} of {host}"
    )


def open_everywhere(box: Box) -> list[Connection]:
    """Opens twelve connections, four on each host, without waiting for the tables."""
    opened = []
    for host in box.host_ids:
        box.set_next_hops([host])
        for family in (4, 6, 4, 6):
            connection = Connection(box, family).connect()
            assert connection.ask() == host
            opened.append(connection)
    return opened


def ask_everywhere(box: Box, connections: list[Connection]) -> None:
    """Sends a request on each connection through each host, and asserts that the owner replies."""
    for host in box.host_ids:
        box.set_next_hops([host])
        for number, connection in enumerate(connections):
            assert connection.ask() == box.host_ids[number // 4]


def test_connections_survive_killed_and_frozen_agents(keep_pop: KeepPop) -> None:
    pop = keep_pop()
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, connections=60, seed=1) as crowd:
        crowd.wait_ready()
        change_hops(box, 2, 1, crowd)
        box.kill_agent(1)
        wait_state(box, 2, 1, "silent")
        assert pop.count(1, "probe_answered") > 0
        forwarded = pop.count(1, "stray_forwarded")
        box.set_next_hops([1, 2])
        change_hops(box, 3, 2, crowd)
        assert pop.count(1, "stray_forwarded") > forwarded, "a dead agent's table goes on"
        while_dead = open_everywhere(box)
        ask_everywhere(box, while_dead)
        program = forwarding_program(box, 1)
        pop.start_agent(1)
        assert forwarding_program(box, 1) != program, "the new agent replaced the program"
        wait_state(box, 2, 1, "alive")
        pop.wait_owner(session_of(while_dead[0].port), 1)
        box.freeze_agent(2)
        wait_state(box, 3, 2, "silent")
        while_frozen = open_everywhere(box)
        change_hops(box, 3, 3, crowd)
        ask_everywhere(box, while_dead)
        ask_everywhere(box, while_frozen)
        box.thaw_agent(2)
        wait_state(box, 3, 2, "alive")
        pop.wait_owner(session_of(while_frozen[4].port), 2)
        change_hops(box, 2, 4, crowd)
        ask_everywhere(box, while_frozen)
        assert_nothing_broke(crowd.finish())
    for connection in while_dead + while_frozen:
        connection.close()


@pytest.mark.full
def test_storm_of_unknown_acks_starves_no_live_session(keep_pop: KeepPop) -> None:
    # The storm exceeds this rate limit on any machine. The test checks the limit, not the speed.
    small = {**SETTINGS, "dataplane": {"flood_new_rate_pps": STORM_RATE_LIMIT_PPS}}
    pop = keep_pop(settings=small, clients=2)
    box = pop.box
    for host in box.host_ids:
        box.kill_agent(host)
    box.client_ids = (1,)  # The crowd uses only client 1. Client 2 sends the storm.
    with nothing_misdelivered(box), Crowd(box, connections=40, seed=1) as crowd:
        crowd.wait_ready()
        box.client_ids = (1, 2)
        change_hops(box, 1, 1, crowd)
        delivered = pop.count_all("delivered_flood")
        storm = start_storm(box, 2, STORM_PACKETS)
        change_hops(box, 4, 2, crowd)
        assert storm.popen.wait() == 0, storm.log_tail()
        assert pop.count_all("miss_over_budget_new") > STORM_PACKETS // 4
        assert pop.count_all("miss_over_budget_seen") == 0, "what is sent again has its own budget"
        assert pop.count_all("delivered_flood") > delivered
        assert_nothing_broke(crowd.finish())


def entries(box: Box) -> dict[int, tuple[int, int]]:
    """Returns the number of IPv4 and of IPv6 entries in each host's table."""
    tables = {host: box.agent_stats(host)["table"] for host in box.live_hosts()}
    return {host: (table["v4"], table["v6"]) for host, table in tables.items()}


def sockets(box: Box) -> tuple[int, int]:
    """Returns the number of established IPv4 and IPv6 service sockets on all hosts together."""
    found = [0, 0]
    for host in box.live_hosts():
        for index, version in enumerate(("-4", "-6")):
            show = ["ss", "-Htn", version, "state", "established", "sport", "=", ":80"]
            found[index] += len(box.run_in(box.host_namespace(host), show).splitlines())
    return found[0], found[1]


def wait_tables(box: Box, expected: tuple[int, int]) -> None:
    """Waits until every host's table has exactly the expected numbers of entries."""
    wanted = dict.fromkeys(box.live_hosts(), expected)
    wait_for(lambda: entries(box) == wanted, f"tables of {expected}")


def test_sessions_older_than_the_agents_survive_and_are_removed_on_close(
    make_box: MakeBox, monkeypatch: pytest.MonkeyPatch
) -> None:
    def with_short_linger(_module: str, *arguments: str) -> list[str]:
        return [sys.executable, "-c", SHORT_LINGER, *arguments]

    monkeypatch.setattr(agents, "python_command", with_short_linger)
    box = make_box(hosts=3)
    older = open_everywhere(box)
    with Crowd(box, connections=60, seed=1) as crowd:
        crowd.wait_ready()
        pop = RunningPop(box, AGENTS)
        with nothing_misdelivered(box):
            assert sockets(box) == (66, 6)
            wait_tables(box, (66, 6))
            change_hops(box, 5, 1, crowd)
            ask_everywhere(box, older)
            assert pop.count_all("stray_forwarded") > 100
            assert_nothing_broke(crowd.finish())
    for connection in older:
        connection.close()
    wait_tables(box, (0, 0))


@pytest.mark.full
def test_every_table_equals_all_kernels_sockets(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    pop = RunningPop(box, AGENTS)
    kept = open_everywhere(box)
    with nothing_misdelivered(box):
        with Crowd(box, connections=60, seed=2) as crowd:
            crowd.wait_ready()
            gone = open_everywhere(box)
            change_hops(box, 3, 2, crowd)
            for connection in gone:
                connection.close()
            assert_nothing_broke(crowd.finish())
        wait_tables(box, (6, 6))
        assert sockets(box) == (6, 6)
        for number, connection in enumerate(kept):
            session = session_of(connection.port, (4, 6)[number % 2])
            assert pop.owners(session) == {box.host_ids[number // 4]}
        box.set_next_hops([2])
        assert [connection.ask(close=True) for connection in kept][::4] == [1, 2, 3]
        for number, connection in enumerate(kept):
            session = session_of(connection.port, (4, 6)[number % 2])
            connection.close()
            pop.wait_lingering(session)
    assert sockets(box) == (0, 0)


def attached(box: Box, host: int) -> dict[str, bool]:
    """Returns, for each resource that a running agent sets up, whether it exists on the host."""
    space = box.host_namespace(host)
    links = json.loads(box.run_in(space, ["ip", "-j", "link", "show", "eth0"]))
    pins = leftovers.pin_folder(os.getpid()) / f"host-{host}"
    cgroup = run("sockops", ["bpftool", "-j", "cgroup", "show", str(box.host_cgroup(host))])
    with inside(space):
        has_tc = tc_programs("eth0", "ingress") > 0
    return {
        "xdp": "xdp" in links[0],
        "tc": has_tc or "clsact" in box.run_in(space, ["tc", "qdisc", "show", "dev", "eth0"]),
        "group": "239.192.7.2" in box.run_in(space, ["ip", "maddr", "show"]),
        "membership": "239.192.7." in box.run_in(space, ["ip", "maddr", "show", "dev", "eth0"]),
        "sockops": bool(cgroup.strip()) and bool(json.loads(cgroup)),
        "pins": pins.exists(),
    }


def program_exists(identifier: int) -> bool:
    try:
        run("a program", ["bpftool", "prog", "show", "id", str(identifier)])
    except BoxError:
        return False
    return True


@pytest.mark.unpooled
def test_stopped_agent_leaves_nothing_behind(make_box: MakeBox) -> None:
    box = make_box(hosts=3)  # A shared POP may have borrowed its programs.
    box.start_agents()
    programs = [program_id(box, 1), forwarding_program(box, 1), program_id(box, 1, "sockops")]
    assert set(attached(box, 1).values()) == {True}
    assert box.stop_agent(1) == 0
    assert [name for name, there in attached(box, 1).items() if there] == []
    wait_for(lambda: not any(map(program_exists, programs)), "the programs are freed")
    wait_state(box, 2, 1, "left")
    assert set(attached(box, 2).values()) == {True}
    box.start_agent(1)
    wait_state(box, 2, 1, "alive")
    assert set(attached(box, 1).values()) == {True}


@pytest.mark.full
def test_duplicate_host_id_stops_the_younger_agent(keep_pop: KeepPop) -> None:
    box = keep_pop().box
    assert box.stop_agent(3) == 0
    box.set_next_hops([1, 2])
    with nothing_misdelivered(box), Crowd(box, connections=40, seed=1) as crowd:
        crowd.wait_ready()
        with pytest.raises(BoxError, match="agent of host 3 exited with status 2"):
            box.start_agent(3, {"host": {"id": 1}})
        log = box.agent(3).log.read_text().splitlines()
        errors = [line for line in log if "host id 1 is taken" in line]
        assert len(errors) == 1
        assert not any("Traceback" in line for line in log)
        assert "duplicate host id" in box.agent(1).log.read_text()
        assert [name for name, there in attached(box, 3).items() if there] == []
        for hops in ([2, 1], [1], [2], [1, 2]):
            box.set_next_hops(hops)
            crowd.wait_report()
            crowd.wait_report()
        assert state_of(box, 2, 1) == "alive"
        assert_nothing_broke(crowd.finish())
