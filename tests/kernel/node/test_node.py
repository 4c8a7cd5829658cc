# SPDX-License-Identifier: BSD-2-Clause
"""Tests Node, the library's main class: its life cycle, its calls, and what it leaves attached."""

from __future__ import annotations

import errno
import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from pyxdp_gossip import Config, HostError, Session
from pyxdp_gossip.agent.agent import Agent
from pyxdp_gossip.agent.dataplane.attachments import Attachments
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.thread import AgentThread
from pyxdp_gossip.gossip.events import MemberChanged, MemberState, Synced
from pyxdp_gossip.gossip.wire.header import FLAG_PLAIN, HEADER, DatagramType
from tests.kernel import nodes
from tests.kernel.agent_host import EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.cases import full
from tests.kernel.nodes import (
    CALLS,
    QUIC4,
    QUIC6,
    Pair,
    assert_nothing_is_left,
    configure,
    node_of,
    running,
    wait_for_state,
)
from tests.waiting import wait_for

NO_SERVICE = Session.udp("203.0.113.9:51000", "198.51.100.1:444")
host, hosts = nodes.host, nodes.hosts


# ---- start and stop ----


def test_lone_node_syncs_attaches_and_detaches_everything(host: AgentHost) -> None:
    with running(host) as node:
        assert node.wait_synced() is True
        assert (node.is_synced, node.failure, node.members()) == (True, None, {})
        assert host.attached() == EVERYTHING
        assert node.wait(0) is False
    assert_nothing_is_left(host)
    assert (node.wait(), node.failure) == (True, None)


@pytest.mark.full
def test_node_is_its_own_context_manager(host: AgentHost) -> None:
    def use() -> int | None:
        with node_of(host) as node:
            assert node.wait_synced(WAIT_TIMEOUT_S)
            return node.owner(QUIC4)

    assert host.namespace.run(use) is None
    assert_nothing_is_left(host)


def test_heartbeats_of_other_hosts_cause_no_iterations(
    hosts: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    iterations: list[Agent] = []
    run_once = Agent.run_once
    heartbeat = bytes([1, FLAG_PLAIN | DatagramType.LOG]).ljust(HEADER.size, b"\0")
    with running(hosts[0]) as node:
        port = Config.load(hosts[0].config).gossip.port
        monkeypatch.setattr(
            Agent, "run_once", lambda agent: (iterations.append(agent), run_once(agent))
        )
        with hosts[1].namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as other:
            start = time.monotonic()
            for _ in range(50):
                other.sendto(heartbeat, (str(hosts[0].address), port))
                time.sleep(0.02)
        wait_for(lambda: node.report()["socket"]["received"] >= 50, "datagrams")
        passed_s = time.monotonic() - start
    assert len(iterations) < 25 * passed_s, "some ten a second come by the clock"


def test_node_starts_once_stops_repeatedly_and_serves_only_in_between(host: AgentHost) -> None:
    node = node_of(host)
    for call in (*CALLS, lambda node: node.wait_synced()):
        with pytest.raises(RuntimeError, match="not running"):
            call(node)
    node.stop()
    host.namespace.run(node.start)
    with pytest.raises(RuntimeError, match="already"):
        node.start()
    node.stop()
    node.stop()
    node.stop(stay_attached=True)
    assert_nothing_is_left(host)
    for call in CALLS:
        with pytest.raises(RuntimeError, match="not running"):
            call(node)
    with pytest.raises(RuntimeError, match="already"):
        node.start()


def test_wait_for_synced_ends_when_the_node_is_stopped(host: AgentHost) -> None:
    node = node_of(host)
    host.namespace.run(node.start)
    failures: list[BaseException] = []

    def wait() -> None:
        try:
            node.wait_synced()
        except RuntimeError as error:
            failures.append(error)

    waiting = threading.Thread(target=wait)
    waiting.start()
    node.stop()
    waiting.join(WAIT_TIMEOUT_S)
    assert not waiting.is_alive()
    assert node.is_synced or [str(error) for error in failures] == ["the node has stopped"]


@contextmanager
def slow_start(host: AgentHost, monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentThread]:
    """Yields an agent thread whose startup is held until the block ends."""
    in_start, go_on = threading.Event(), threading.Event()
    whole = Attachments.attach_sessions

    def slow(attachments: Attachments) -> None:
        in_start.set()
        assert go_on.wait(WAIT_TIMEOUT_S)
        whole(attachments)

    monkeypatch.setattr(Attachments, "attach_sessions", slow)
    runner = AgentThread(Config.load(host.config), None)
    with ThreadPoolExecutor() as threads:
        started = threads.submit(host.namespace.run, runner.start)
        assert in_start.wait(WAIT_TIMEOUT_S)
        try:
            yield runner
        finally:
            go_on.set()
            started.result(WAIT_TIMEOUT_S)


def owner_of_quic4(agent: Agent) -> int | None:
    return agent.sessions.lookup.owner(QUIC4)


@pytest.mark.full
def test_wait_synced_raises_on_a_timeout(host: AgentHost, monkeypatch: pytest.MonkeyPatch) -> None:
    never = threading.Event()
    monkeypatch.setattr(Agent, "run_once", lambda agent: never.wait(0.01))
    node = node_of(host)
    host.namespace.run(node.start)
    with pytest.raises(TimeoutError, match="within 0 s"):
        node.wait_synced(0)
    node.stop()


@pytest.mark.full
def test_call_during_startup_returns_once_the_agent_has_started(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadPoolExecutor() as threads:
        with slow_start(host, monkeypatch) as runner:
            answer = threads.submit(runner.call, owner_of_quic4)
            wait_for(lambda: not runner.calls.empty(), "the call")
        assert answer.result(WAIT_TIMEOUT_S) is None
        runner.stop()
    assert_nothing_is_left(host)


def test_stop_during_startup_ends_the_agent_and_fails_pending_calls(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadPoolExecutor() as threads:
        with slow_start(host, monkeypatch) as runner:
            answer = threads.submit(runner.call, owner_of_quic4)
            wait_for(lambda: not runner.calls.empty(), "the call")
            stopped = threads.submit(runner.stop)
            wait_for(lambda: runner.stopping, "the stop")
        stopped.result(WAIT_TIMEOUT_S)
        with pytest.raises(RuntimeError, match="the node has stopped"):
            answer.result(WAIT_TIMEOUT_S)
    assert runner.failure is None
    assert_nothing_is_left(host)


# ---- failures ----


def test_start_that_fails_raises_and_leaves_nothing(host: AgentHost) -> None:
    configure(host, interface="gone0")
    node = node_of(host)
    with pytest.raises(HostError, match="no interface 'gone0'"):
        host.namespace.run(node.start)
    assert isinstance(node.failure, HostError)
    assert node.wait(WAIT_TIMEOUT_S) is True
    for call in (*CALLS, lambda node: node.wait_synced()):
        with pytest.raises(HostError, match="no interface 'gone0'"):
            call(node)
    node.stop()
    assert_nothing_is_left(host)


def test_node_that_gets_no_thread_can_start_later(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    runner = AgentThread(Config.load(host.config), None)
    with monkeypatch.context() as short:
        short.setattr(threading.Thread, "start", refuse)
        with pytest.raises(RuntimeError, match="new thread"):
            runner.begin()
    runner.stop()  # The interpreter's exit does the same.
    host.namespace.run(runner.start)
    runner.stop()
    assert_nothing_is_left(host)


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("step", [full("attach_sessions"), "attach_packets"])
def test_start_that_fails_at_the_last_step_detaches_everything(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    owner = Attachments if step == "attach_sessions" else Dataplane
    whole = getattr(owner, step)

    def broken(plane: object, _: object = None, **_options: object) -> str:
        whole(plane)
        raise HostError("the kernel refused")

    monkeypatch.setattr(owner, step, broken)
    node = node_of(host)
    with pytest.raises(HostError, match="the kernel refused"):
        host.namespace.run(node.start)
    node.stop()
    assert_nothing_is_left(host)
    monkeypatch.undo()
    with running(host):
        assert host.attached() == EVERYTHING
    assert_nothing_is_left(host)


@pytest.mark.full
def test_failed_event_loop_is_reported_and_leaves_the_programs_attached(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running(host) as node:
        link, program = host.xdp_link(), host.called_program()

        def broken(agent: Agent) -> None:
            raise OSError("it broke")

        monkeypatch.setattr(Agent, "run_once", broken)
        assert node.wait(WAIT_TIMEOUT_S) is True
        assert str(node.failure) == "it broke"
        for call in (*CALLS, lambda node: node.wait_synced()):
            with pytest.raises(OSError, match="it broke"):
                call(node)
        assert list(node.events()) == [Synced(partial=False)]
    monkeypatch.undo()
    assert host.attached() == EVERYTHING
    assert (host.xdp_link(), host.called_program()) == (link, program)
    with running(host):
        assert (host.xdp_link(), host.attached()) == (link, EVERYTHING)
        assert host.called_program() != program
    assert_nothing_is_left(host)


# ---- upgrade ----


@pytest.mark.full
def test_start_without_descriptors_leaves_the_old_programs_attached(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running(host) as node:
        link, program = host.xdp_link(), host.called_program()
        node.stop(stay_attached=True)

    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    late = node_of(host)
    with monkeypatch.context() as short:
        # The event loop is the last part of the startup that needs descriptors.
        short.setattr("pyxdp_gossip.agent.runtime.core_events.EventLoop", refuse)
        with pytest.raises(OSError, match="Too many open files"):
            host.namespace.run(late.start)
    assert host.attached() == EVERYTHING
    assert (host.xdp_link(), host.called_program()) == (link, program)
    with running(host):
        assert host.xdp_link() == link
    assert_nothing_is_left(host)


@pytest.mark.full
def test_host_that_stayed_attached_is_silent_until_its_next_node_starts(
    hosts: Pair,
) -> None:
    with running(hosts[1]) as other:
        with running(hosts[0]) as node:
            node.claim(QUIC4)
            wait_for(lambda: other.owner(QUIC4) == 1, "the claim")
            node.stop(stay_attached=True)
        wait_for_state(other, 1, MemberState.SILENT)
        assert other.owner(QUIC4) == 1
        with running(hosts[0]):
            wait_for_state(other, 1, MemberState.ALIVE)
        wait_for_state(other, 1, MemberState.LEFT)
    assert_nothing_is_left(hosts[0])


@pytest.mark.slow
@pytest.mark.linux61
def test_sighup_ends_the_agent_and_leaves_the_programs_attached(host: AgentHost) -> None:
    agent = host.start_synced()
    link, program = host.xdp_link(), host.called_program()
    host.stop(agent, signal.SIGHUP)
    assert not host.ready.exists()
    assert host.attached() == EVERYTHING
    assert (host.xdp_link(), host.called_program()) == (link, program)
    successor = host.start_synced()
    assert host.xdp_link() == link
    assert host.called_program() != program
    host.stop(successor)
    assert_nothing_is_left(host)


# ---- two hosts ----


@pytest.mark.full
def test_claims_reach_a_joining_host_and_end_when_their_host_leaves(
    hosts: Pair,
) -> None:
    with running(hosts[1]) as two:
        with running(hosts[0]) as one:
            one.claim(QUIC4)
            two.claim(QUIC6)
            assert one.wait_synced() is True
            wait_for(lambda: one.owner(QUIC6) == 2, "the claim of the one that was there")
            wait_for(lambda: two.owner(QUIC4) == 1, "the claim of the one that came")
        wait_for_state(two, 1, MemberState.LEFT)
        assert two.owner(QUIC4) is None
        assert two.owner(QUIC6) == 2
    for host in hosts:
        assert_nothing_is_left(host)


@pytest.mark.full
def test_events_come_in_order_and_end_with_the_node(hosts: Pair) -> None:
    found: Future[list[object]] = Future()
    with running(hosts[0]) as one:
        reader = threading.Thread(target=lambda: found.set_result(list(one.events())))
        reader.start()
        with running(hosts[1]):
            wait_for_state(one, 2, MemberState.ALIVE)
        wait_for_state(one, 2, MemberState.LEFT)
        assert not found.done()
    events = found.result(WAIT_TIMEOUT_S)
    reader.join(WAIT_TIMEOUT_S)
    assert events[0] == Synced(partial=False)
    states = [event.state for event in events if isinstance(event, MemberChanged)]
    assert (states[0], states[-1]) == (MemberState.ALIVE, MemberState.LEFT)
    assert list(one.events()) == []
