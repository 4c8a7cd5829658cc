# SPDX-License-Identifier: BSD-2-Clause
"""Tests the catalogue of situations and their results page, without running any situation."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.box.situations import __main__ as runner
from tests.box.situations.catalogue import guesses, new_clients, udp_servers
from tests.box.situations.catalogue.index import GROUPS, NOT_PLAYED, SITUATIONS
from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play
from tests.box.situations.runner.page import Table, page
from tests.box.situations.runner.plays import PlayError, longest_first
from tests.box.situations.runner.row import Column, Row
from tests.box.situations.runner.situation import MIX
from tests.box.situations.runner.stage import settings_of

MACHINE = {"cpu": "a processor", "cores": 2, "memory_gib": 8.0, "kernel": "6.1", "source": "abc"}
MACHINE["release"] = "0.8.0"

WITH_OWN_CLIENTS = guesses.SITUATIONS + new_clients.SITUATIONS + udp_servers.SITUATIONS


def play_of(*waits_s: float) -> Play:
    return Play([Outcome("web", served_s=wait, notified_s=wait) for wait in waits_s], {}, 0, 20.0)


def test_situation_names_are_unique_and_events_are_sorted() -> None:
    listed = [situation for group in GROUPS.values() for situation in group]
    assert len(listed) == len(SITUATIONS) >= 40
    for situation in listed:
        times = [event.at_s for event in situation.events]
        assert times == sorted(times), situation.name
        groups = [group.name for group in (*situation.clients, *situation.mix)]
        assert len(set(groups)) == len(groups), situation.name
        assert situation.mix == (() if situation in WITH_OWN_CLIENTS else MIX), situation.name


def test_each_situation_can_be_selected_alone_by_its_name() -> None:
    for name, situation in SITUATIONS.items():
        assert runner.select(name) == [situation]


def test_shared_baseline_has_the_same_box_clients_and_duration() -> None:
    sharing = [situation for situation in SITUATIONS.values() if situation.baseline]
    assert sharing
    for situation in sharing:
        other = SITUATIONS[situation.baseline]
        for name in ("hosts", "box", "clients", "before", "scheduled_s", "is_busy"):
            assert getattr(situation, name) == getattr(other, name), (situation.name, name)


def test_interrupted_run_keeps_its_rows_and_resumes_with_the_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    busy = [each.name for each in longest_first(SITUATIONS.values()) if each.is_busy]
    red, last, played = busy[0], busy[-1], []

    def play_with_faults(_module: str, name: str, how: str, *_: object) -> Play:
        if name == last:
            raise KeyboardInterrupt
        return play_of(LIMIT_S if (name, how) == (red, "with") else 0.1)

    def play_well(_module: str, name: str, how: str, *_: object) -> Play:
        played.append(name)
        return play_of(0.1)

    monkeypatch.setattr(runner, "PAGE", tmp_path / "page.md")
    monkeypatch.setattr("tests.box.situations.runner.plays.play", play_with_faults)
    assert CliRunner().invoke(runner.main, []).exit_code == 1
    text = runner.PAGE.read_text()
    assert f"* *{last}*: not played yet" in text
    missing = SITUATIONS.keys() - Table.parse(text).lines.keys()
    assert {last} <= missing <= set(busy) - {red}

    monkeypatch.setattr("tests.box.situations.runner.plays.play", play_well)
    assert CliRunner().invoke(runner.main, ["--resume"]).exit_code == 0
    assert missing <= set(played) <= set(busy)
    assert f"{len(SITUATIONS)} situations, 1 red." in runner.PAGE.read_text()

    assert CliRunner().invoke(runner.main, ["--update", "--only", red]).exit_code == 0
    first, updated = Table.parse(text), Table.parse(runner.PAGE.read_text())
    assert updated.lines[red] == first.lines[red]
    assert updated.red == {red: first.red[red] + ". Played again: good"}


def page_of(results: dict[str, Row | PlayError], earlier: str = "") -> str:
    table = Table.parse(earlier)
    for name, result in results.items():
        table.add(SITUATIONS[name], result)
    return page(table, GROUPS, NOT_PLAYED, MACHINE)


def test_page_has_each_row_and_the_reason_for_a_red_one() -> None:
    good, red, failed = list(SITUATIONS)[:3]
    rows = {
        good: Row.of(SITUATIONS[good], play_of(0.2, 0.1), play_of(0.3, 0.1)),
        red: Row.of(SITUATIONS[red], play_of(0.2, 0.1), play_of(LIMIT_S, 0.1)),
    }
    text = page_of(rows | {failed: PlayError("no nginx")})
    assert "2 situations, 1 red." in text
    lines = text.splitlines()
    row_of = {name: next(line for line in lines if f"**{name}**:" in line) for name in rows}
    assert row_of[good].endswith("| 0 | 0.2 s | 0.2 s | 0 | 0.3 s | 0.3 s |  |")
    assert row_of[red].endswith(
        "| 0 | 0.2 s | 0.2 s | 0 | 0.1 s, 1 never | 0.1 s, 1 never | **red** |"
    )
    assert f"* *{red}*: {rows[red].reasons[0]}" in lines
    assert f"* *{failed}*: no nginx" in lines
    assert page_of({}, text) == text


def test_repetition_can_turn_a_row_red_but_hides_no_result() -> None:
    good, red, failed = names = [name for name in SITUATIONS if name.startswith("UDP: ")][:3]
    kept = Play([Outcome("web", owner=1)], {1: 0.0}, 0, 20.0)
    lost = Play([Outcome("web", owner=1, broken=1)], {1: 0.0}, 0, 20.0)
    passed, harmed = (Row.of(SITUATIONS[good], kept, each) for each in (kept, lost))
    text = page_of({good: passed, red: harmed, failed: PlayError("the agent has crashed")})
    text = page_of(dict.fromkeys(names, passed), text)
    assert "2 situations, 1 red. Connections that only agents broke: 1." in text
    assert f"* *{failed}*: the agent has crashed. Played again: good\n" in text
    slower = Row.of(SITUATIONS[good], play_of(0.2), play_of(3.0))
    assert page_of({good: slower}, text) == text
    text = page_of(dict.fromkeys(names, harmed), text)
    assert "3 red. Connections that only agents broke: 3." in text


@pytest.mark.parametrize(
    ("name", "addition"),
    [
        ("next hops changed once", ""),
        ("questions in single datagrams", ""),
        ("host killed, idle clients reset", ""),  # Its sentence names the setting.
        ("dnsdist hangs", ' The agents have `check = "http://127.0.0.1:8083/health"`.'),
        ("small MTU between the hosts, MSS lowered", ' The agents have `mss = "auto"`.'),
        (
            "AF_XDP: aioquic with a node",
            ' The agents have `sessions = "quic"` and `check = "tcp://198.51.100.1:80"`.',
        ),
    ],
)
def test_row_names_the_settings_that_init_does_not_write(name: str, addition: str) -> None:
    situation = SITUATIONS[name]
    text = page_of({name: Row.of(situation, play_of(0.1), play_of(0.1))})
    assert f"| **{name}**: {situation.sentence}{addition} | 0 |" in text


def test_only_clients_that_are_not_timed_get_a_dash() -> None:
    counted = Play([Outcome("failed", broken=3)], {}, 0, 20.0)
    assert Column.of(counted).cells() == ("3", "-", "-")
    assert Column.of(play_of(0.001)).cells() == ("0", "0.0 s", "0.0 s")


def test_slow_proxy_is_a_service_only_where_it_has_clients() -> None:
    def ports(name: str) -> list[int]:
        return [service["port"] for service in settings_of(SITUATIONS[name], True)["service"]]

    assert ports("next hops changed once") == [80, 80, 81]
    assert ports("new clients while a proxy hangs") == [80, 80]
