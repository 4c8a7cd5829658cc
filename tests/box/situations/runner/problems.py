# SPDX-License-Identifier: BSD-2-Clause
"""Finds the problems that the agents report although no action of the situation explains them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.situation import Action, Situation

AT_START: Final = ("alone",)  # The first agent is alone until the second one runs.
NO_AGENT: Final = ("agent_down", "unheard")
UNREACHABLE: Final = ("host_dead", "hosts_missing", "way_to", "way_from", *NO_AGENT)
SPLIT: Final = ("unowned_strays", *UNREACHABLE)
LINK_DOWN: Final = ("interface_down", *UNREACHABLE)
NO_PROXY: Final = ("no_listener", "proxy_down")


def causes(*codes: str) -> Callable[[Action], Action]:
    """Returns a decorator that notes the problems that an action may make the agents report."""

    def mark(action: Action) -> Action:
        vars(action)["problems"] = codes
        return action

    return mark


def unexplained(situation: Situation, play: Play) -> list[str]:
    """Describes each false alarm of a play."""
    if situation.problems is None:
        return []
    expected = {*AT_START, *situation.problems}
    for action in (*situation.before, *(event.do for event in situation.events)):
        expected.update(getattr(action, "problems", ()))
    return [f"false alarm: {code}" for code in play.problems if code not in expected]
