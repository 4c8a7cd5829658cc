# SPDX-License-Identifier: BSD-2-Clause
"""Provides two guests and their agents for all tests, and fails a test on any kernel error."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.vm.pair.world import POLL_S, Pair, pair
from tests.waiting import wait_for

# The timeout of one test. It is long, because the first test also boots the emulated guests.
LIMIT_S = 2400


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Gives the tests in this folder a timeout that suits the slow guests."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.timeout(LIMIT_S))


@pytest.fixture(scope="session")
def guests() -> Iterator[Pair]:
    """Yields two guests without agents."""
    with pair() as made:
        yield made


@pytest.fixture(scope="session")
def pop(guests: Pair) -> Iterator[Pair]:
    """Yields the guests once their agents are alive to each other and use zero-copy loops."""
    for host in guests.hosts:  # Both agents start in parallel, because starting is slow.
        host.start([other for other in guests.hosts if other is not host])
    for host in guests.hosts:
        host.ask("ready")
    wait_for(lambda: both_alive(guests), "both agents to know each other", poll_s=POLL_S)
    for host in guests.hosts:
        host.wait_for_loops()
        assert host.counters()["mode"] == "zero-copy"
    yield guests
    for host in guests.hosts:
        assert host.ask("stop_agent") == []


def both_alive(made: Pair) -> bool:
    """Returns whether each agent reports the other as alive."""
    a, b = (host.counters()["members"] for host in made.hosts)
    return (a.get("2"), b.get("1")) == ("alive", "alive")


@pytest.fixture(autouse=True)
def no_kernel_errors(guests: Pair) -> Iterator[None]:
    """Fails any test during which a guest's kernel logs an error or a stack trace."""
    for host in guests.hosts:
        host.ask("kernel_complaints")
    yield
    for host in guests.hosts:
        assert host.ask("kernel_complaints") == []
