# SPDX-License-Identifier: BSD-2-Clause
"""Tests a node in programs that fork, run out of descriptors, lose their log, or stop it early."""

from __future__ import annotations

import multiprocessing
import os
import resource
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip import Config, HostError, MemberState, Node
from pyxdp_gossip.agent import thread
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.popbox.agents import LEAVE
from tests.kernel import nodes
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.nodes import QUIC4, Pair, assert_nothing_is_left, node_of, running, wait_for_state

pytestmark = pytest.mark.slow

host, hosts = nodes.host, nodes.hosts
FEW_DESCRIPTORS = 256


def test_surviving_forked_child_does_not_keep_the_nodes_port(host: AgentHost) -> None:
    go_on, end = os.pipe()
    with running(host):
        child = os.fork()
        if not child:
            os.close(end)
            os.read(go_on, 1)
            os._exit(0)
    with running(host) as again:
        assert again.is_synced
    os.close(end)
    os.close(go_on)
    assert os.waitpid(child, 0)[1] == 0


def test_node_survives_running_out_of_descriptors_while_a_host_leaves(
    hosts: Pair,
) -> None:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    other = hosts[1].start_synced()
    with running(hosts[0]) as node, ExitStack() as held:
        wait_for_state(node, 2, MemberState.ALIVE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (FEW_DESCRIPTORS, before[1]))
        held.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        with suppress(OSError):
            while True:
                held.callback(os.close, os.open("/dev/null", os.O_RDONLY))
        other.send_signal(LEAVE)
        wait_for_state(node, 2, MemberState.LEFT)
        assert not node.wait(1), node.failure
        held.close()
        assert node.own_sessions() == []
    hosts[1].stop(other)


class BrokenLog:
    """A log that fails as structlog does when the reader of its pipe has exited."""

    def __getattr__(self, level: str) -> Any:
        def write(event: str, **values: object) -> None:
            raise BrokenPipeError

        return write


def test_node_survives_a_failing_log(host: AgentHost) -> None:
    node = Node(Config.load(host.config), log=BrokenLog())
    host.namespace.run(node.start)
    assert node.wait_synced(WAIT_TIMEOUT_S)
    node.stop()
    assert node.failure is None


def test_call_to_the_node_from_its_log_is_refused_at_once(
    host: AgentHost, caplog: pytest.LogCaptureFixture
) -> None:
    node = node_of(host)
    refused: list[str] = []

    def call_node(_: object) -> bool:
        try:
            node.members()
        except RuntimeError as error:
            refused.append(str(error))
        return True

    caplog.set_level("INFO", "pyxdp_gossip")
    caplog.handler.addFilter(call_node)
    host.namespace.run(node.start)
    assert node.wait_synced(WAIT_TIMEOUT_S)
    node.stop()
    assert any("agent's thread" in error for error in refused)


def test_signal_handler_may_stop_the_node_in_the_middle_of_a_claim(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running(host) as node:
        # This runs where the claim is handed to the agent's thread.
        def interrupted() -> Future[None]:
            monkeypatch.undo()
            node.stop()
            return Future()

        monkeypatch.setattr(thread, "Future", interrupted)
        begun = time.monotonic()
        node.claim(QUIC4)
        assert time.monotonic() - begun < thread.STOP_TIMEOUT_S
    assert_nothing_is_left(host)


def test_stop_raises_if_the_node_cannot_detach_everything(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens in a program that has dropped its root privileges."""
    node = node_of(host)
    host.namespace.run(node.start)

    detach = Dataplane.detach

    def refuse(plane: Dataplane) -> None:
        detach(plane)
        raise PermissionError("not permitted")

    with monkeypatch.context() as unprivileged:
        unprivileged.setattr(Dataplane, "detach", refuse)
        with pytest.raises(HostError, match=r"not permitted; .*`pyxdp-gossip detach`"):
            node.stop()
    with running(host):
        pass
    assert_nothing_is_left(host)


def test_pool_process_that_forgets_its_node_leaves_nothing_attached(
    host: AgentHost, tmp_path: Path
) -> None:
    kept: list[Node] = []

    def forget() -> None:
        kept.append(node_of(host))
        host.namespace.run(kept[0].start)
        (tmp_path / "attached").write_text(" ".join(host.attached()))

    child = multiprocessing.get_context("fork").Process(target=forget)
    child.start()
    child.join(WAIT_TIMEOUT_S)
    assert child.exitcode == 0
    assert (tmp_path / "attached").read_text()
    assert_nothing_is_left(host)


def test_call_that_timed_out_is_not_executed_later(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    go_on = threading.Event()
    with running(host) as node:
        hung = node._runner.post(lambda _agent: go_on.wait(WAIT_TIMEOUT_S))
        with monkeypatch.context() as impatient:
            impatient.setattr(thread, "CALL_TIMEOUT_S", 0.01)
            with pytest.raises(TimeoutError):
                node.drain()
        go_on.set()
        assert hung.result(WAIT_TIMEOUT_S)
        node.members()
        assert node.is_ready
