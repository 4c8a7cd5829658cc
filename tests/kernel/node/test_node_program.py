# SPDX-License-Identifier: BSD-2-Clause
"""Tests a Node inside a program: event loops, threads, forks, and each kind of program exit."""

from __future__ import annotations

import asyncio
import os
import select
import subprocess
import sys
import textwrap
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from pyxdp_gossip import MemberChanged, MemberState, Node, NodeEvent, Synced
from tests.kernel import nodes
from tests.kernel.agent_host import EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.cases import full
from tests.kernel.nodes import (
    CALLS,
    QUIC4,
    Pair,
    assert_nothing_is_left,
    node_of,
    running,
    wait_for_state,
)
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

hosts = nodes.hosts
host = nodes.host

# ---- event loops ----


def test_node_descriptor_wakes_a_selector_for_events_and_on_stop(hosts: Pair) -> None:
    seen: list[NodeEvent] = []
    node = node_of(hosts[0])
    poll = select.poll()
    poll.register(node, select.POLLIN)
    assert poll.poll(0) == []

    def read_until(enough: Callable[[], bool]) -> None:
        while not enough():
            assert poll.poll(WAIT_TIMEOUT_S * 1000), seen
            event = node.events().next_event()
            assert event is not None
            seen.append(event)

    hosts[0].namespace.run(node.start)
    try:
        read_until(lambda: Synced(partial=False) in seen)
        with running(hosts[1]):
            read_until(lambda: any(isinstance(event, MemberChanged) for event in seen))
    finally:
        node.stop()
    while (event := node.events().next_event()) is not None:
        seen.append(event)
    assert poll.poll(0) == [(node.fileno(), select.POLLIN)]


def test_events_can_be_awaited_beside_other_tasks(hosts: Pair) -> None:
    async def main(node: Node) -> list[NodeEvent]:
        async def read() -> list[NodeEvent]:
            return [event async for event in node.events()]

        def another_host_comes_and_all_ends() -> None:
            with running(hosts[1]):
                wait_for_state(node, 2, MemberState.ALIVE)
            node.stop()

        reader = asyncio.create_task(read())
        await asyncio.to_thread(another_host_comes_and_all_ends)
        return await reader

    with running(hosts[0]) as node:
        events = asyncio.run(asyncio.wait_for(main(node), WAIT_TIMEOUT_S))
    assert events[0] == Synced(partial=False)
    assert all(isinstance(event, NodeEvent) for event in events)
    assert {event.host for event in events if isinstance(event, MemberChanged)} == {2}


# ---- threads ----


def test_calls_from_threads_during_a_stop_return_or_raise_a_clear_error(
    host: AgentHost,
) -> None:
    refusals = {"the node is not running", "the node has stopped"}
    begun = threading.Barrier(len(CALLS) + 1)

    def call_until_refused(call: Callable[[Node], object], node: Node) -> str:
        call(node)
        begun.wait(WAIT_TIMEOUT_S)
        while True:
            try:
                call(node)
            except RuntimeError as refusal:
                return str(refusal)

    with running(host) as node, ThreadPoolExecutor(len(CALLS)) as threads:
        callers = [threads.submit(call_until_refused, call, node) for call in CALLS]
        begun.wait(WAIT_TIMEOUT_S)
        node.stop()
        assert {caller.result(WAIT_TIMEOUT_S) for caller in callers} <= refusals
    assert node.failure is None
    assert_nothing_is_left(host)


# ---- forks ----


def test_forked_child_cannot_use_the_node_but_the_parent_can(host: AgentHost) -> None:
    uses: list[Callable[[Node], object]] = [
        *(call for call in CALLS if not {"claim", "release"} & set(call.__code__.co_names)),
        Node.start, Node.stop, Node.wait_synced, Node.wait, Node.fileno, Node.events,
        lambda node: node.failure, lambda node: node.is_synced, lambda node: node.explain(b""),
        lambda node: next(stream), lambda node: stream.next_event(), lambda node: stream.fileno(),
    ]  # fmt: skip

    def refused(use: Callable[[Node], object]) -> bool:
        try:
            use(node)
        except RuntimeError as error:
            return "fork" in str(error)
        return False

    with running(host) as node:
        stream = node.events()
        child = os.fork()
        if child == 0:
            status = 1
            try:
                status = 0 if all(refused(use) for use in uses) else 1
            finally:
                os._exit(status)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert node.owner(QUIC4) is None
        assert stream.next_event(WAIT_TIMEOUT_S) == Synced(partial=False)
        assert host.attached() == EVERYTHING


# ---- program exits ----

PROGRAM = """
import gc, os, sys
import pyxdp_gossip as xg

def say_and_wait():
    print("ready", flush=True)
    sys.stdin.readline()

node = xg.Node(xg.Config.load(sys.argv[1]))
node.start()
node.wait_synced()
"""


@contextmanager
def program(host: AgentHost, text: str) -> Iterator[subprocess.Popen[str]]:
    """Starts a Python program that runs a node, and yields it once it has printed "ready"."""
    process = subprocess.Popen(
        [
            "nsenter", f"--net=/run/netns/{host.namespace.name}", sys.executable, "-c",
            PROGRAM + textwrap.dedent(text), str(host.config),
        ],
        cwd=ROOT, text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    host.processes.append(process)
    assert process.stdout
    with process.stdout:
        while (line := process.stdout.readline()) != "ready\n":  # Skips any log lines.
            assert line, process.communicate(timeout=WAIT_TIMEOUT_S)
        yield process


def end(process: subprocess.Popen[str]) -> tuple[int, str]:
    """Lets the program run to its end, and returns its exit status and standard error."""
    assert process.stdin
    assert process.stderr
    process.stdin.close()
    stderr = process.stderr.read()
    return process.wait(WAIT_TIMEOUT_S), stderr


ENDS = {
    "the last line": ("", 0),
    "sys.exit": ("sys.exit(3)", 3),
    "an exception": ("raise ValueError('mine')", 1),
    "an exit in a class that holds the node": ("class Holder: pass\nHolder.node = node\nexit()", 0),
    "an exit while a daemon thread reads": (
        "import threading\n"
        "threading.Thread(target=list, args=(node.events(),), daemon=True).start()", 0,
    ),
}  # fmt: skip


@pytest.mark.parametrize(
    ("text", "status"),
    [end if name == "an exception" else full(*end) for name, end in ENDS.items()],
    ids=ENDS.keys(),
)
def test_program_that_forgets_to_stop_leaves_nothing_attached(
    host: AgentHost, text: str, status: int
) -> None:
    with program(host, f"say_and_wait()\n{text}\n") as process:
        assert host.attached() == EVERYTHING
        found, stderr = end(process)
        assert (found, "ValueError: mine" in stderr) == (status, "ValueError" in text), stderr
    assert_nothing_is_left(host)


@pytest.mark.full
def test_unreferenced_node_stops_by_itself(host: AgentHost) -> None:
    text = """
    import warnings
    warnings.simplefilter("default")
    say_and_wait()
    del node
    gc.collect()
    sys.stdin.readline()
    """
    with program(host, text) as process:
        assert host.attached() == EVERYTHING
        assert process.stdin
        process.stdin.write("\n")
        process.stdin.flush()
        wait_for(lambda: host.attached() == [], "everything to be taken off")
        assert process.poll() is None
        status, stderr = end(process)
        assert status == 0
        assert "Node was never stopped" in stderr
    assert_nothing_is_left(host)


@pytest.mark.full
@pytest.mark.parametrize("ending", ["sys.exit(0)", full("del node; gc.collect(); sys.exit(0)")])
def test_exiting_child_detaches_nothing_from_its_parents_interface(
    host: AgentHost, ending: str
) -> None:
    text = f"""
    child = os.fork()
    if child == 0:
        {ending}
    assert os.waitpid(child, 0)[1] == 0
    say_and_wait()
    """
    with program(host, text) as process:
        assert host.attached() == EVERYTHING
        assert end(process)[0] == 0
    assert_nothing_is_left(host)


@pytest.mark.full
def test_child_may_have_a_node_of_its_own(hosts: Pair) -> None:
    nodes.configure(hosts[1], on_stop="leave")
    text = f"""
    sys.stdout.flush()
    if os.fork() == 0:
        os.setsid()
        import ctypes
        place = os.open("/run/netns/{hosts[1].namespace.name}", os.O_RDONLY)
        assert ctypes.CDLL(None).setns(place, 0x40000000) == 0
        mine = xg.Node(xg.Config.load("{hosts[1].config}"))
        mine.start()
        mine.wait_synced()
        sys.exit(0)
    assert os.wait()[1] == 0
    say_and_wait()
    """
    with program(hosts[0], text) as process:
        assert_nothing_is_left(hosts[1])
        assert hosts[0].attached() == EVERYTHING
        assert end(process)[0] == 0
    assert_nothing_is_left(hosts[0])
