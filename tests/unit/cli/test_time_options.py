# SPDX-License-Identifier: BSD-2-Clause
"""Tests that each option for a time accepts a unit, and still a plain number of seconds."""

from __future__ import annotations

import click
import pytest

from pyxdp_gossip.cli.drain import drain_command
from pyxdp_gossip.cli.top.command import top_command
from tools.sim.__main__ import main as sim_command


@pytest.mark.parametrize(
    ("command", "option"),
    [(drain_command, "deadline"), (top_command, "every"), (sim_command, "seconds")],
)
def test_time_option_accepts_seconds_or_a_unit(command: click.Command, option: str) -> None:
    def parse(text: str) -> float:
        return command.make_context("", [f"--{option}={text}"]).params[option]

    assert [*map(parse, ("1m", "10s", "4.5", "1e1"))] == [60, 10, 4.5, 10]
    for wrong in ("", "m", "-1", "-1m", "10ms"):
        with pytest.raises(click.BadParameter) as error:
            parse(wrong)
        assert f"--{option}" in error.value.format_message()
