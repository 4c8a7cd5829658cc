# SPDX-License-Identifier: BSD-2-Clause
"""Tests that wrong or missing table entries cost only a hop or a flood, and are repaired."""

import time
from collections.abc import Iterator

import pytest

from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.families import ipv4_first, ipv6_first
from tests.box.kept import KeepPop
from tests.box.pop import RunningPop, assert_nothing_broke, change_hops, nothing_misdelivered
from tests.box.traffic import Connection, RawClient, hide_raw_ports, lost, new_port, session_of
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

GOSSIP = "udp dport 7946"  # An nftables match for the gossip.
# These settings select a separate POP, because the entries that the tests write into the tables
# stay in the agents' digests.
SETTINGS = {"dataplane": {"silence_s": 30}}
STALE_SEGMENTS = 4
STALE_PAUSE_S = 0.15


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    made = keep_pop(settings=SETTINGS)
    hide_raw_ports(made.box)
    return made


@pytest.fixture
def connection(pop: RunningPop, family: int) -> Iterator[Connection]:
    """Yields a connection that host 1 owns and that is in every table."""
    pop.box.set_next_hops([1])
    made = Connection(pop.box, family).connect()
    assert made.ask() == 1
    pop.wait_owner(session_of(made.port, family), 1)
    yield made
    made.close()


@ipv4_first
def test_entry_with_a_wrong_owner_costs_a_hop_and_is_repaired(
    pop: RunningPop, connection: Connection, family: int
) -> None:
    box = pop.box
    session = session_of(connection.port, family)
    misdirected = pop.count(3, "misdirected_flooded")
    delivered = pop.count(1, "delivered_flood")
    not_mine_sent = box.agent_stats(3)["gossip"]["not_mine_sent"]
    pop.set_wrong_owner(2, session, 3)
    assert pop.owners(session) == {1, 3}
    with nothing_misdelivered(box):
        box.set_next_hops([2])
        assert connection.ask() == 1
        assert pop.count(3, "misdirected_flooded") > misdirected
        assert pop.count(1, "delivered_flood") > delivered
        pop.ask_until_healed(connection, session, 1)
        wait_for(
            lambda: box.agent_stats(3)["gossip"]["not_mine_sent"] > not_mine_sent,
            "host 3 has told host 2",
        )
        misdirected = pop.count(3, "misdirected_flooded")
        forwarded = pop.count(2, "stray_forwarded")
        assert connection.ask() == 1
        wait_for(lambda: pop.count(2, "stray_forwarded") > forwarded, "the loop's counter")
        assert pop.count(3, "misdirected_flooded") == misdirected


@ipv6_first
def test_stale_entry_on_the_owner_does_not_divert_its_session(
    pop: RunningPop, connection: Connection, family: int
) -> None:
    box = pop.box
    session = session_of(connection.port, family)
    kept = pop.count(1, "passed_stale_entry")
    pop.set_wrong_owner(1, session, 2)
    with nothing_misdelivered(box):
        assert connection.ask() == 1
        assert pop.count(1, "passed_stale_entry") > kept
        pop.ask_until_healed(connection, session, 1)


@ipv4_first
@pytest.mark.parametrize("owner", [2, None], ids=["a wrong host", "no host"])
def test_session_that_is_wrong_in_all_tables_is_flooded_and_claimed(
    pop: RunningPop, connection: Connection, family: int, owner: int | None
) -> None:
    box = pop.box
    session = session_of(connection.port, family)
    for host in box.host_ids:
        if owner is None:
            pop.forget(host, session)
        else:
            pop.set_wrong_owner(host, session, owner)
    assert pop.owners(session) == {owner}
    delivered = pop.count(1, "delivered_flood")
    with nothing_misdelivered(box):
        box.set_next_hops([3])
        assert connection.ask() == 1
        assert pop.count(1, "delivered_flood") > delivered
        pop.ask_until_healed(connection, session, 1)


@ipv4_first
def test_segments_of_another_connection_take_no_session_from_its_owner(
    pop: RunningPop, family: int
) -> None:
    box = pop.box
    port = new_port()
    session = session_of(port, family)
    box.set_next_hops([1])
    with nothing_misdelivered(box), RawClient(box, port, family) as client:
        client.connect()
        assert client.ask() == 1
        pop.wait_owner(session, 1)
        box.set_next_hops([2])
        sent = pop.count(2, "stray_forwarded", "miss_flooded")
        # The pause is long enough for a socket query and its replies.
        for _ in range(STALE_SEGMENTS):
            client.send_stale_ack()
            time.sleep(STALE_PAUSE_S)
        wait_for(
            lambda: pop.count(2, "stray_forwarded", "miss_flooded") >= sent + STALE_SEGMENTS,
            "all segments to be forwarded",
        )
        assert pop.count(2, "passed_unowned") == 0
        assert client.ask() == 1


def test_sessions_whose_gossip_was_lost_are_flooded_and_known_later(pop: RunningPop) -> None:
    box = pop.box
    box.set_next_hops([1, 3, 2])
    flooded = pop.count(2, "miss_flooded")
    with nothing_misdelivered(box), lost(box, box.host_namespace(2), "input", GOSSIP):
        crowd = Crowd(box, connections=60, seed=3)
        crowd.wait_ready()
        box.set_next_hops([2, 1, 3])
        crowd.wait_report()
        crowd.wait_report()
        change_hops(box, 2, 5, crowd)
        assert pop.count(2, "miss_flooded") > flooded
    with nothing_misdelivered(box), crowd:
        forwarded = pop.count(2, "stray_forwarded")
        box.set_next_hops([2])
        wait_for(
            lambda: pop.count(2, "stray_forwarded") > forwarded,
            "host 2 sends strays to their owners again",
        )
        change_hops(box, 2, 6, crowd)
        assert_nothing_broke(crowd.finish())


@pytest.mark.full
def test_sessions_are_repaired_while_half_of_the_gossip_is_lost(
    pop: RunningPop,
) -> None:
    box = pop.box
    half = f"{GOSSIP} numgen random mod 2 == 0"
    late = box.agent_stats(2)["gossip"]["batches_late"]
    with nothing_misdelivered(box), lost(box, box.host_namespace(2), "input", half):
        box.set_next_hops([1, 3, 2])
        with Crowd(box, connections=60, seed=3) as crowd:
            crowd.wait_ready()
            forwarded = pop.count(2, "stray_forwarded")
            change_hops(box, 2, 5, crowd)
            assert pop.count(2, "stray_forwarded") > forwarded
            assert_nothing_broke(crowd.finish())
    assert box.agent_stats(2)["gossip"]["batches_late"] > late


@ipv6_first
def test_closed_session_in_a_lagging_table_does_not_break_a_new_connection(
    pop: RunningPop, family: int
) -> None:
    box = pop.box
    port = new_port()
    session = session_of(port, family)
    with nothing_misdelivered(box), lost(box, box.host_namespace(1), "input", GOSSIP):
        box.set_next_hops([2])
        with RawClient(box, port, family) as older:
            older.connect()
            assert older.ask() == 2
            wait_for(lambda: pop.maps(2).entry(session) is not None, "host 2 owns it")
            box.freeze_agent(2)
            older.send("FA")
            older.expect_fin()
            seq = older.seq + 100000
        with RawClient(box, port, family) as newer:
            newer.seq = seq & 0xFFFFFFFF
            box.set_next_hops([1])
            newer.connect()
            assert newer.ask() == 1
            box.set_next_hops([2])
            try:
                assert newer.ask() == 1
            finally:
                box.thaw_agent(2)
