# SPDX-License-Identifier: BSD-2-Clause
"""A pytest plugin that gives a run its pool, except to the tests that are marked `unpooled`."""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import ExitStack

import pytest

from pyxdp_gossip.popbox import agents
from pyxdp_gossip.popbox.processes import python_command
from tests.pool import lending
from tools import needs


def _agent_command(module: str, *words: str) -> list[str]:
    return python_command("tests.pool" if lending.VARIABLE in os.environ else module, *words)


def pytest_configure(config: pytest.Config) -> None:
    """Creates the pool in the first process, from which the workers inherit it."""
    if not hasattr(config, "workerinput") and not needs.missing("namespaces"):
        stack = ExitStack()
        stack.enter_context(lending.new_pool())
        config.add_cleanup(stack.close)
    lending.install()
    agents.python_command = _agent_command


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("unpooled"):
            patch.delenv(lending.VARIABLE, raising=False)
        return (yield)
