# SPDX-License-Identifier: BSD-2-Clause
"""Tests the arguments and results of `RemoteNode`, at a socket that replies late or never."""

import asyncio
import json
import pickle
import socket
import threading
import time
from types import SimpleNamespace

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.agent.control.server import ControlServer
from pyxdp_gossip.api import awaited, event_feed
from pyxdp_gossip.api.event_log import EventLog
from tests.waiting import WAIT_TIMEOUT_S


@pytest.fixture
def frozen(tmp_path):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "control"))
        listener.listen()
        yield xg.RemoteNode(tmp_path / "control", timeout_s=0.01)


def test_timeout_applies_to_each_kind_of_call_and_is_pickled(frozen):
    node = pickle.loads(pickle.dumps(frozen))
    properties = lambda: node.is_ready, lambda: xg.AsyncRemoteNode(node).is_ready
    for call in node.stats, node.members, node.events, node.wait_synced, node.drain, *properties:
        with pytest.raises(xg.HostError, match=r"in 0\.01 s"):
            call()


def test_timeout_of_a_coroutine_includes_its_wait_for_a_thread(frozen, monkeypatch):
    monkeypatch.setattr(awaited, "THREADS_MAX", 1)

    async def call():
        async with frozen as node:
            first = awaited.AsyncWrapper._in_thread(node, lambda: may_end.wait(WAIT_TIMEOUT_S))
            with pytest.raises(xg.HostError, match=r"in 0\.01 s"):
                await node.stats()
            may_end.set()
            assert await first

    may_end = threading.Event()
    asyncio.run(call())


def test_timeout_does_not_end_a_quiet_stream_of_events(tmp_path, monkeypatch):
    monkeypatch.setattr(event_feed, "RESTART_LIMIT_S", 0)
    path, log = tmp_path / "c.sock", EventLog()
    config = SimpleNamespace(control_socket=path, control_group=None, control_readers=None)
    agent, runner = SimpleNamespace(config=config), SimpleNamespace(event_log=log)
    with xg.RemoteNode(path) as node, ControlServer(agent, runner, log=None):
        events = node.events()
        node._client.timeout_s = 0.001  # The first reply could not have met this limit.
        for _ in range(2):
            time.sleep(2 * event_feed.BATCH_S)
            log.put(xg.Synced(partial=False))
            assert next(events) == xg.Synced(partial=False)
    log.close()


@pytest.mark.parametrize("value", [0, -1, float("nan"), float("inf"), "1", True])
def test_invalid_timeout_is_refused(value):
    with pytest.raises((TypeError, ValueError), match="timeout_s is"):
        xg.RemoteNode(timeout_s=value)


@pytest.mark.parametrize("state", [*xg.MemberState, *xg.InterfaceState])
def test_state_prints_as_its_json_value(state):
    assert str(state) == f"{state}" == json.loads(json.dumps(state)) == state.name.lower()
