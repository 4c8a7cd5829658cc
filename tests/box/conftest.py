# SPDX-License-Identifier: BSD-2-Clause
"""Provides fixtures for the box: a POP that many tests share, or a box for a single test."""

import json
import math
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.popbox import names
from tests.box.kept import POP_CACHE, KeepPop, MakeBox
from tests.box.lab import LabBox

HERE = Path(__file__).parent
SHARED_POP_FIXTURE = "keep_pop"  # The name of the fixture that provides the shared POP.
# The timeout of a whole test. Each wait has its own timeout, so this one catches other hangs.
TEST_TIMEOUT_S = 1800

FETCH = """
import http.client, json, sys
owners = []
for _ in range(int(sys.argv[2])):
    connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=60)
    connection.request("GET", "/small")
    answer = connection.getresponse()
    assert answer.status == 200 and len(answer.read()) == 200, answer.status
    owners.append(int(answer.headers["X-Host"]))
    connection.close()
print(json.dumps(owners))
"""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Orders the tests so that a shared POP is rebuilt as rarely as possible.

    A test that needs a different box removes the shared one. Files with tests that share a POP
    therefore run first. Within a file those tests run first, grouped by the kind of POP.
    """
    indices = [index for index, item in enumerate(items) if HERE in item.path.parents]
    ours = [items[index] for index in indices]
    sharing = {item.path for item in ours if _shares(item)}
    ours.sort(
        key=lambda item: (item.path not in sharing, item.path, not _shares(item), _kind(item))
    )
    for index, item in zip(indices, ours, strict=True):
        item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_S))
        items[index] = item


def _shares(item: pytest.Item) -> bool:
    return SHARED_POP_FIXTURE in getattr(item, "fixturenames", ())


def _kind(item: pytest.Item) -> float:
    """Returns the index of the test's `pop` parameter. Tests without that parameter sort last."""
    call = getattr(item, "callspec", None)
    return call.indices.get("pop", math.inf) if call else math.inf


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Marks the shared POP as dirty after a failure, so that no other test inherits its state."""
    report = yield
    if report.failed:
        POP_CACHE.mark_dirty()
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> Generator[None, None, None]:
    """Removes the shared POP after the last test of this folder."""
    yield
    if nextitem is None or HERE not in nextitem.path.parents:
        POP_CACHE.drop()


@pytest.fixture
def keep_pop() -> KeepPop:
    """Returns `PopCache.pop`, which reuses the previous test's POP or builds a new one."""
    return POP_CACHE.pop


@pytest.fixture
def no_box() -> None:
    """Removes the shared POP for a test that builds its own box. A process can have only one."""
    POP_CACHE.drop()


@pytest.fixture
def make_box(no_box: None) -> Iterator[MakeBox]:
    """Yields a function that builds a `Box` from its arguments. The box is removed afterwards."""
    with ExitStack() as stack:

        def make(**arguments: Any) -> LabBox:
            return stack.enter_context(LabBox(**arguments))

        yield make


@pytest.fixture
def fetch() -> Callable[[LabBox, int, int], list[int]]:
    """Returns a function that reports which hosts serve `count` new connections from client 1."""

    def ask(box: LabBox, family: int, count: int) -> list[int]:
        vip = names.VIP4 if family == 4 else names.VIP6
        argv = [sys.executable, "-c", FETCH, vip, str(count)]
        owners: list[int] = json.loads(box.run_in(box.client_namespace(1), argv))
        return owners

    return ask
