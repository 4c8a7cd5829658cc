# SPDX-License-Identifier: BSD-2-Clause
"""Tests CI's rotation of situations and combinations with made-up plays."""

import re
import time

import pytest
from click.testing import CliRunner

from tests.box import rotation
from tests.box.known_red import KNOWN_RED
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.page import PAGE, Table
from tests.box.situations.runner.plays import PlayError

NAMES = ["agent killed", "mtu=9000", "all agents killed", "host killed"]


@pytest.fixture
def rotate(monkeypatch):
    """Returns a function that plays NAMES from the second on, and returns status and output."""
    monkeypatch.setattr(rotation, "all_names", lambda: NAMES)
    monkeypatch.setattr("tests.rotation.head", lambda: "1")
    monkeypatch.setattr("tests.box.combinations.links.missing_uplinks", tuple)

    def run(play, seconds=3600, known_red=()):
        monkeypatch.setattr(rotation, "KNOWN_RED", known_red)
        monkeypatch.setattr("tests.box.situations.runner.plays.play", play)
        result = CliRunner().invoke(rotation.main, [f"--until={time.time() + seconds}"])
        return result.exit_code, result.output

    return run


@pytest.mark.parametrize("has_result", [True, False])
@pytest.mark.parametrize("is_known", [True, False])
def test_red_play_is_not_repeated_and_fails_unless_it_is_listed(rotate, is_known, has_result):
    played = []

    def play(_module, name, how, *_):
        played.extend([name] * (how == "with"))
        is_red = (name, how) == ("mtu=9000", "with")
        if is_red and not has_result:
            raise PlayError("lost")
        return Play([], {}, 0, 1.0, ["lost"] * is_red)

    status, output = rotate(play, known_red=["mtu=9000"] * is_known)
    assert played == [*NAMES[1:], NAMES[0]]
    assert status == (not is_known)
    assert re.search(r"^mtu=9000.*lost$", output, re.MULTILINE)


def test_deadline_ends_the_running_play_and_names_what_is_left(rotate):
    def endless_play(_module, _name, _how, _timeout_s, stop):
        stop.wait()
        raise PlayError("terminated")

    status, output = rotate(endless_play, seconds=0.5)
    assert status == 0
    assert output.startswith("\n  ".join(["4 were left at the deadline", *NAMES[1:], NAMES[0]]))


@pytest.mark.slow
def test_known_red_names_exist_and_include_the_pages_red_rows():
    assert Table.parse(PAGE.read_text()).red.keys() <= KNOWN_RED
    assert KNOWN_RED - set(rotation.all_names()) == set()
