# SPDX-License-Identifier: BSD-2-Clause
"""Tests with made-up measurements that exactly the failing situations are marked red."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.box.situations.events.hosts import next_hops, power_fails
from tests.box.situations.runner.judge import delays, harm
from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play
from tests.box.situations.runner.row import Row
from tests.box.situations.runner.situation import IDLE, Event, Situation


def play_of(
    *waits: tuple[float, float],
    resets: list[tuple[int | None, float]] | None = None,
    gone: dict[int, float] | None = None,
    wrong: int = 0,
) -> Play:
    """Returns a run with one client per pair of waits: until served, and until served or reset.

    The first client gets the `resets`.
    """
    outcomes = [Outcome("web", served_s=served, notified_s=notified) for served, notified in waits]
    outcomes[0].resets = resets or []
    outcomes[0].wrong = wrong
    return Play(outcomes, gone or {}, 0, 20.0)


QUICK = (0.2, 0.1)
NEVER = (LIMIT_S, LIMIT_S)


@pytest.mark.parametrize(
    ("without", "with_agents", "is_red"),
    [
        pytest.param([QUICK] * 3, [QUICK] * 3, False, id="alike"),
        pytest.param([QUICK] * 3, [QUICK, QUICK, (5.1, 0.1)], False, id="five seconds are allowed"),
        pytest.param([QUICK] * 3, [QUICK, QUICK, (5.3, 0.1)], True, id="one served later"),
        pytest.param(
            [(9.0, 0.1)] * 3, [(9.0, 9.0)] * 3, True, id="served alike but notified later"
        ),
        pytest.param(
            [QUICK] * 3, [QUICK, NEVER, QUICK], True, id="one neither served nor notified"
        ),
        pytest.param([(9, 9), QUICK], [QUICK, (9, 9)], False, id="another client waits"),
        pytest.param([NEVER, QUICK], [QUICK, NEVER], True, id="another client hangs"),
        pytest.param([NEVER, QUICK, QUICK], [NEVER, NEVER, QUICK], True, id="more clients wait"),
        pytest.param([NEVER] * 3, [NEVER] * 3, False, id="nothing could help"),
    ],
)
def test_a_client_may_wait_five_seconds_longer_than_its_counterpart(
    without: list[tuple[float, float]], with_agents: list[tuple[float, float]], is_red: bool
) -> None:
    assert bool(delays(play_of(*without), play_of(*with_agents))) == is_red


@pytest.mark.parametrize(
    ("owner", "at", "is_red"),
    [(1, 50.0, True), (2, 50.0, False), (2, 30.0, True), (None, 50.0, False), (None, 30.0, True)],
)
def test_reset_is_excused_only_by_the_failure_of_its_owner(
    owner: int | None, at: float, is_red: bool
) -> None:
    played = play_of(QUICK, resets=[(owner, at)], gone={2: 40.0})
    assert bool(harm(play_of(QUICK), played)) == is_red


def test_late_client_that_sent_nothing_is_named_and_still_red() -> None:
    played = play_of(NEVER)
    assert "retransmit" not in delays(play_of(QUICK), played)["web"]
    played.outcomes[0].was_silent = True
    assert delays(play_of(QUICK), played)["web"].endswith("(1 had nothing to retransmit)")


@pytest.mark.parametrize("was_silent", [False, True])
@pytest.mark.parametrize("gone", [{}, {1: 40.0}])
def test_another_clients_hang_excuses_only_a_silent_client_after_a_failure(was_silent, gone):
    played = play_of(QUICK, NEVER, gone=gone)
    played.outcomes[1].was_silent = was_silent
    assert bool(delays(play_of(NEVER, QUICK), played)) != (was_silent and bool(gone))


@pytest.mark.parametrize("gone", [{}, {1: 40.0}])
def test_connection_may_be_closed_only_by_a_proxy_that_was_stopped(gone):
    closed = Outcome("downloads", owner=1, broken=1, was_closed=True)
    plays = (Play([outcome], gone, 0, 1) for outcome in (Outcome("downloads", owner=1), closed))
    assert bool(harm(*plays)) != bool(gone)


def test_resets_without_agents_count_for_nothing() -> None:
    assert harm(play_of(QUICK, resets=[(1, 5.0)]), play_of(QUICK)) == []


def test_wrong_bytes_are_red() -> None:
    assert harm(play_of(QUICK), play_of(QUICK, wrong=1)) != []


def test_unmet_requirement_is_red_although_both_plays_are_alike() -> None:
    played = replace(play_of(QUICK), unmet=["burst got refusals"])
    assert harm(play_of(QUICK), played) == ["burst got refusals"]


KEPT = Outcome("idle", owner=1)
RESET = Outcome("idle", owner=1, broken=1, resets=[(1, 50.0)])
HUNG = Outcome("idle", LIMIT_S, LIMIT_S, owner=1, gave_up=1)
STARVED = Outcome("idle", owner=1, gave_up=1)  # On a slow link, waiting times are not recorded.


@pytest.mark.parametrize(
    ("without", "with_agents", "is_red"),
    [
        pytest.param([KEPT], [KEPT], False, id="survives in both"),
        pytest.param([KEPT], [RESET], True, id="reset only with agents"),
        pytest.param([KEPT], [HUNG], True, id="hangs only with agents"),
        pytest.param([KEPT], [STARVED], False, id="its slow link starves it"),
        pytest.param([KEPT], [replace(RESET, has_slow_link=True)], False, id="it sends by chance"),
        pytest.param([RESET], [RESET], False, id="reset in both"),
        pytest.param([HUNG], [RESET], False, id="it had not survived"),
        pytest.param([KEPT, RESET], [RESET, KEPT], True, id="saving another does not make up"),
        pytest.param([KEPT], [Outcome("idle", owner=2)], True, id="the plays differ in owners"),
    ],
)
def test_connection_that_survives_without_agents_must_survive_with_them(
    without: list[Outcome], with_agents: list[Outcome], is_red: bool
) -> None:
    plays = (Play(outcomes, {1: 40.0}, 0, 20.0) for outcomes in (without, with_agents))
    assert bool(harm(*plays)) == is_red


def test_a_documented_limit_excuses_waits_but_no_harm() -> None:
    situation = Situation("name", "sentence", (), may_wait=(IDLE,))
    reset, kept, hung = (Play([outcome], {}, 0, 20.0) for outcome in (RESET, KEPT, HUNG))
    assert Row.of(situation, reset, hung).verdict.startswith("known limit")
    assert Row.of(situation, kept, hung).is_red


def test_a_problem_that_no_event_explains_is_red() -> None:
    alarmed = replace(play_of(QUICK), problems=["host_dead"])
    for action, reasons in ((next_hops(1), ["false alarm: host_dead"]), (power_fails(1), [])):
        situation = Situation("name", "sentence", (Event(0, action),))
        assert Row.of(situation, play_of(QUICK), alarmed).reasons == reasons


def test_missing_listener_is_a_false_alarm_also_without_the_slow_proxy() -> None:
    alarmed = replace(play_of(QUICK), problems=["no_listener"])
    situation = Situation("name", "sentence", (), mix=())
    assert Row.of(situation, play_of(QUICK), alarmed).reasons == ["false alarm: no_listener"]


@pytest.mark.parametrize("is_lossy", [False, True])
@pytest.mark.parametrize("was_silent", [False, True])
def test_long_wait_is_left_to_chance_only_if_silent_on_a_lossy_path(is_lossy, was_silent):
    waits = Outcome("web", served_s=15, notified_s=15, is_lossy=is_lossy, was_silent=was_silent)
    late = delays(Play([Outcome("web")], {}, 0, 1), Play([waits], {}, 0, 1))
    assert bool(late) != (is_lossy and was_silent)


@pytest.mark.parametrize(
    ("wait_s", "loss", "is_late"),
    [
        pytest.param(9.1, (10_041, 104.3, 108.8), False, id="the last retransmission was lost"),
        pytest.param(9.1, (10_047, 104.3, 108.8), True, id="on another connection"),
        pytest.param(9.1, (10_041, 102.1, 104.3), True, id="an earlier one was lost"),
        pytest.param(9.1, (10_041, 109.5, 114.0), True, id="after the wait"),
        pytest.param(13.0, (10_041, 110.0, 112.8), True, id="it was late even before the loss"),
        pytest.param(LIMIT_S, (10_041, 104.3, 114.8), True, id="the client gave up"),
    ],
)
def test_only_the_time_that_a_clients_own_path_has_cost_is_excused(wait_s, loss, is_late):
    waits = [(10_041, 100.0, wait_s, wait_s)]
    late = Outcome("web", served_s=wait_s, notified_s=wait_s, is_lossy=True, long_waits=waits)
    played = Play([late], {}, 0, 1, path_losses=[loss])
    assert bool(delays(play_of((3.8, 3.8)), played)) == is_late
