# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a POP with a multicast group uses unicast while the switch drops multicast."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager, closing

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.other_agents import released_agents
from tests.box.pop import AGENTS, RunningPop, assert_nothing_broke, change_hops
from tests.box.traffic import Connection, lost
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

LONG_GRACE_PERIOD = {"silence_s": 30}  # A busy machine takes long to start an agent.


def multicast_dropped(box: LabBox, match: str = "") -> AbstractContextManager[None]:
    rule = f"{match} ip daddr 224.0.0.0/4"
    return lost(box, box.router_namespace(), "forward", rule, family="bridge")


def warning_of(box: LabBox, host: int) -> str:
    warnings = box.status(host)["warnings"]
    return "".join(each["text"] for each in warnings if each["check"] == "multicast")


def wait_copies(box: LabBox, hosts: Iterable[int], receivers: Iterable[int]) -> None:
    for host in hosts:
        text = f"does not reach host {', '.join(str(n) for n in receivers if n != host)}, so"
        wait_for(lambda host=host, text=text: text in warning_of(box, host), f"copies of {host}")


def connection_to(box: LabBox, host: int) -> Connection:
    box.set_next_hops([host])
    connection = Connection(box).connect()
    assert connection.ask() == host
    return connection


def test_drain_and_hand_off_work_while_multicast_is_dropped(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    box.start_agents(settings={"dataplane": {"hand_off": True}})
    assert not any(warning_of(box, host) for host in box.host_ids)
    with multicast_dropped(box):
        wait_copies(box, box.host_ids, box.host_ids)
        assert "costs 2 more packets, and each flood 2" in warning_of(box, 3)
        wait_for(lambda: box.command(3, "drain", "--check").returncode == 0, "a drain is allowed")
        wait_for(lambda: box.command(3, "status").returncode == 0, "no problem is reported")
        assert box.status(3)["ready"]
        box.stop_proxy(3)
        box.set_next_hops([3])

        def is_handed_off() -> bool:
            try:
                return Connection(box).connect().ask(close=True) in (1, 2)
            except ConnectionRefusedError:
                return False

        wait_for(is_handed_off, "the hand-off")
    wait_for(lambda: not any(warning_of(box, host) for host in box.host_ids), "the copies end")
    assert "multicast restored" in box.agent(3).log.read_text()


@pytest.mark.parametrize("plane", ["xsk", "xdp"])
def test_hosts_meet_through_one_member_and_keep_connections(make_box: MakeBox, plane: str) -> None:
    box = make_box(hosts=3)
    settings = {
        "gossip": {"members": [names.host_address(1).ipv4]},
        "dataplane": {"plane": plane, **LONG_GRACE_PERIOD},
    }
    with multicast_dropped(box):
        pop = RunningPop(box, AGENTS, settings)
        try:
            wait_copies(box, box.host_ids, box.host_ids)
            with Crowd(box, connections=60, seed=1) as crowd:
                crowd.wait_ready()
                change_hops(box, 3, 1, crowd)
                assert_nothing_broke(crowd.finish())
            # No table has a session that opens while its host's agent is down.
            box.kill_agent(3)
            unannounced = connection_to(box, 3)
            box.set_next_hops([1])
            assert unannounced.ask() == 3
            assert pop.count(1, "flood_copies") > 0
            pop.start_agent(3)  # It adopts maps that have no template for the flood group.
            wait_copies(box, box.host_ids, box.host_ids)
            assert unannounced.ask() == 3
        finally:
            pop.close()


def test_host_without_loops_relays_its_floods(make_box: MakeBox) -> None:
    """Each packet reaches one random host, so the owner is the only other one."""
    box = make_box(hosts=2)
    settings = {"dataplane": {"plane": "xdp", **LONG_GRACE_PERIOD}}
    with closing(RunningPop(box, AGENTS, settings)) as pop, multicast_dropped(box):
        wait_copies(box, box.host_ids, box.host_ids)
        box.kill_agent(2)
        unannounced = connection_to(box, 2)
        box.set_next_hops([1])
        assert unannounced.ask() == 2
        assert pop.count(1, "miss_relayed") > 0


def test_floods_reach_the_one_host_without_multicast(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    box.start_agents(settings={"dataplane": LONG_GRACE_PERIOD})
    with multicast_dropped(box, f'oifname "{names.host_port(3)}"'):
        wait_copies(box, [1, 2], [3])
        assert "the gossip of host 1, 2 arrives only by unicast" in warning_of(box, 3)
        box.kill_agent(2)
        box.kill_agent(3)
        connections = [connection_to(box, host) for host in (2, 3)]
        box.set_next_hops([1])
        assert [connection.ask() for connection in connections] == [2, 3]


def test_host_that_reboots_after_multicast_has_stopped_is_found(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    box.start_agents()
    with multicast_dropped(box):
        box.kill_host(2)
        wait_for(lambda: box.agent_stats(1)["members"] == {"2": "dead"}, "host 2 is dead")
        box.boot_host(2)
        box.start_agent(2)
        wait_copies(box, box.host_ids, box.host_ids)
        connection = connection_to(box, 2)
        box.set_next_hops([1])
        assert connection.ask() == 2


def test_retired_member_delays_nothing_and_is_no_problem(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    retired = names.host_address(9).ipv4
    settings = {"gossip": {"members": [retired]}}
    box.agent(1).spawn(settings)
    wait_for(lambda: "event='synced'" in box.agent(1).log.read_text(), "the join")
    assert box.status(1)["waits_for"] != "1 more host"
    box.start_agents([2], settings)
    wait_for(lambda: not box.problems(1), "no problem is reported")
    assert not warning_of(box, 1)
    assert retired not in box.command(1, "doctor").stdout


def test_released_agent_changes_to_unicast_with_the_others(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    with released_agents():
        box.start_agents([3], forms=False)
    box.start_agents([1, 2])
    with multicast_dropped(box), Crowd(box, connections=60, seed=2) as crowd:
        crowd.wait_ready()
        wait_copies(box, [1, 2, 3], [1, 2, 3])
        change_hops(box, 3, 1, crowd)
        assert_nothing_broke(crowd.finish())
