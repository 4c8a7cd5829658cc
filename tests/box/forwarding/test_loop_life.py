# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program takes over from a frozen or killed AF_XDP loop, and hands back."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, closing

import pytest

from tests.box.kept import KeepPop
from tests.box.pop import RunningPop, nothing_misdelivered
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

OWNER, OTHER = 1, 2
STALE_S = 2.5  # This exceeds the two seconds after which the loop drops waiting frames.


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    """Returns a POP whose agents use the AF_XDP plane."""
    made = keep_pop()
    assert made.box.agent_stats(OTHER)["mode"] == "copy"
    return made


def connect_to(pop: RunningPop, host: int) -> Connection:
    """Opens a connection to `host`, and then routes its packets to host OTHER."""
    pop.box.set_next_hops([host])
    connection = Connection(pop.box).connect()
    assert connection.ask() == host
    pop.wait_owner(session_of(connection.port), host)
    pop.box.set_next_hops([OTHER])
    return connection


def ask_until(connection: Connection, what: str, done: Callable[[], bool]) -> None:
    """Sends requests until `done` returns true, and asserts that the owner replies to each."""

    def asked() -> bool:
        assert connection.ask() == OWNER
        return done()

    wait_for(asked, what)


def test_xdp_program_takes_over_from_a_frozen_loop_and_hands_back(pop: RunningPop) -> None:
    box = pop.box
    with nothing_misdelivered(box), ExitStack() as stack:
        # Each phase has its own connection. A client that has retransmitted stays on an alternative
        # path, which only the XDP program uses.
        before, frozen, after = (
            stack.enter_context(closing(connect_to(pop, OWNER))) for _ in range(3)
        )
        ask_until(before, "strays by the loop", lambda: pop.count(OTHER, "handed_over") > 0)
        box.freeze_agent(OTHER)
        sent = pop.count(OTHER, "stray_forwarded")
        begin = time.monotonic()
        ask_until(
            frozen,
            "the program's own strays",
            lambda: (
                pop.count(OTHER, "stray_forwarded") > sent and time.monotonic() - begin > STALE_S
            ),
        )
        waiting = pop.count(OTHER, "handed_over")
        box.thaw_agent(OTHER)
        ask_until(
            after,
            "strays by the loop again",
            lambda: pop.count(OTHER, "handed_over") > waiting,
        )
        wait_for(lambda: pop.count(OTHER, "loop_stale") > 0, "what lay in the ring is dropped")
        assert pop.count(OTHER, "loop_lost", "tx_refused") == 0


@pytest.mark.full
def test_killed_loop_breaks_no_connection_and_its_lost_frames_are_counted(pop: RunningPop) -> None:
    box = pop.box
    with nothing_misdelivered(box), closing(connect_to(pop, OWNER)) as connection:
        ask_until(connection, "strays by the loop", lambda: pop.count(OTHER, "handed_over") > 0)
        box.freeze_agent(OTHER)  # Freeze the agent first, so that frames are left in its ring.
        sent = pop.count(OTHER, "stray_forwarded")
        ask_until(
            connection,
            "the program's own strays",
            lambda: pop.count(OTHER, "stray_forwarded") > sent,
        )
        box.kill_agent(OTHER)
        before = pop.count(OTHER, "stray_forwarded")
        ask_until(
            connection,
            "strays without an agent",
            lambda: pop.count(OTHER, "stray_forwarded") > before,
        )
        pop.start_agent(OTHER)
        handed = pop.count(OTHER, "handed_over")
        ask_until(
            connection, "strays by the new loop", lambda: pop.count(OTHER, "handed_over") > handed
        )
        assert pop.count(OTHER, "loop_lost") > 0, "the next loop counts what this one left"
