# SPDX-License-Identifier: BSD-2-Clause
"""Tests the output and the exit of `pyxdp-gossip top` in a real terminal, with real agents."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.processes import python_command
from tests.box.kept import KeepPop
from tools.terminal import Terminal

pytestmark = pytest.mark.slow


@pytest.fixture
def box(keep_pop: KeepPop) -> Box:
    return keep_pop().box


def top(box: Box, *words: str) -> list[str]:
    """Returns the command line that runs `top` on host 1."""
    config = str(box.agent(1).config)
    argv = python_command("pyxdp_gossip", "top", "--config", config, "--every", "0.5", *words)
    return [*in_namespace(box.host_namespace(1)), *argv]


def shown(word: str) -> Callable[[list[str]], bool]:
    """Returns a predicate for whether the screen shows `word`, even if it wraps across lines."""
    return lambda lines: word in "".join(lines)


def test_top_shows_the_pop_live_and_handles_keys(box: Box) -> None:
    with Terminal(top(box)) as terminal, Crowd(box, connections=40, seed=5) as crowd:
        crowd.wait_ready()
        terminal.wait_for(lambda lines: shown("10.8.0.11")(lines) and shown(
            "10.8.0.12")(lines), "both hosts")  # fmt: skip
        box.set_next_hops([1])
        terminal.wait_for(shown("to its loop/s"), "strays")
        terminal.type("p")
        paused = terminal.wait_for(shown("PAUSED"), "the pause")
        crowd.wait_report()
        assert terminal.lines == paused
        terminal.type("p")
        terminal.wait_for(lambda lines: not shown("PAUSED")(lines), "other figures")
        assert crowd.finish().broken == 0
        terminal.type("q")
        assert terminal.wait_end() == 0
        assert terminal.is_as_before


@pytest.mark.parametrize(
    "number",
    [
        signal.SIGINT,
        *(
            pytest.param(number, marks=pytest.mark.full)
            for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
        ),
    ],
)
def test_top_restores_the_terminal_after_a_signal(box: Box, number: signal.Signals) -> None:
    with Terminal(top(box)) as terminal:
        terminal.wait_for(shown("q quit"), "the page")
        assert not terminal.is_as_before
        os.killpg(terminal.process.pid, number)
        assert terminal.wait_end() == 0
        assert terminal.is_as_before


@pytest.mark.full
def test_top_keeps_running_while_the_agent_is_down(box: Box) -> None:
    with Terminal(top(box)) as terminal:
        terminal.wait_for(shown("ready"), "the page")
        box.freeze_agent(1)
        terminal.wait_for(shown("not respond"), "that it is frozen")
        box.thaw_agent(1)
        terminal.wait_for(lambda lines: not shown("not respond")(lines), "that it goes on")
        box.kill_agent(1)
        terminal.wait_for(shown("not respond"), "that it is gone")
        assert shown("packets/s")(terminal.lines)
        box.start_agent(1)
        terminal.wait_for(lambda lines: not shown("not respond")(lines), "that it is back")


def test_top_exits_with_one_line_in_a_dumb_terminal(box: Box) -> None:
    with Terminal(top(box), environment={"TERM": "dumb"}) as terminal:
        assert terminal.wait_end() == 2
        assert shown("use `pyxdp-gossip status`")(terminal.lines)


def test_top_exits_with_one_line_without_a_terminal_or_an_agent(box: Box) -> None:
    done = subprocess.run(top(box), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)
    assert "needs a terminal" in done.stderr
    with Terminal(top(box, "--socket", "/run/no-such.sock")) as terminal:
        assert terminal.wait_end() == 2
        assert shown("is the agent running?")(terminal.lines)
        assert terminal.is_as_before
