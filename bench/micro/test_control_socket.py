# SPDX-License-Identifier: BSD-2-Clause
"""Measures a worker's calls to a real agent. It needs root, for the agent's network namespace."""

from __future__ import annotations

import json
import multiprocessing
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pyxdp_gossip as xg
from bench.host.memory import readme_settings
from bench.micro.conftest import Timed
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import init_settings


@pytest.fixture
def node() -> Iterator[xg.RemoteNode]:
    with Box(hosts=1, clients=0) as box:
        box.start_agents(settings=init_settings())
        yield xg.RemoteNode(box.agent(1).config)


def test_is_ready(timed: Timed, node: xg.RemoteNode) -> None:
    timed("RemoteNode.is_ready", lambda: node.is_ready, 1, "call")


@pytest.mark.parametrize("settings", [init_settings, readme_settings], ids=["few", "many"])
def test_stats(paired: Timed, settings: Callable[[], dict[str, Any]]) -> None:
    """The floor encodes and decodes the agent's reply, in one process."""
    with Box(hosts=1, clients=0) as box:
        box.start_agents(settings=settings())
        remote = xg.RemoteNode(box.agent(1).config)
        what = f"RemoteNode.stats(), {len(remote.stats().services):,} services"
        request = remote._client.request
        reply = request("stats", list_id=request("stats", list_id="")["list_id"])
        paired(what, remote.stats, "its reply as JSON", lambda: json.loads(json.dumps(reply)))


def test_status(timed: Timed, node: xg.RemoteNode) -> None:
    timed("RemoteNode.status()", node.status, 1, "call")


@pytest.mark.parametrize("settings", [init_settings, readme_settings], ids=["few", "many"])
def test_find(timed: Timed, settings: Callable[[], dict[str, Any]]) -> None:
    """Searches for a client without sessions, for which the agent reads its whole table."""
    with Box(hosts=1, clients=0) as box:
        box.start_agents(settings=settings())
        remote = xg.RemoteNode(box.agent(1).config)
        what = f"RemoteNode.find(address), {len(remote.stats().services):,} services"
        timed(what, lambda: remote.find("203.0.113.9"), 1, "call")


def test_round_trip_floor(timed: Timed, tmp_path: Path) -> None:
    """Connects to another Python process, which returns one line."""
    path = str(tmp_path / "echo.sock")

    def echo() -> None:
        while True:
            with listener.accept()[0] as client:
                client.sendall(client.recv(64))

    def round_trip() -> None:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(path)
            sock.sendall(b"\n")
            sock.recv(64)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        server = multiprocessing.get_context("fork").Process(target=echo)
        server.start()
        try:
            timed("RemoteNode.is_ready", round_trip, 1, "call", case="floor: a bare round trip")
        finally:
            server.kill()
            server.join()
