# SPDX-License-Identifier: BSD-2-Clause
"""Tests the control socket with clients that hang up, and on a host without free resources."""

from __future__ import annotations

import errno
import os
import resource
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pyxdp_gossip.agent.control import turns
from pyxdp_gossip.agent.control.listener import has_hung_up
from pyxdp_gossip.agent.control.server import ControlServer
from pyxdp_gossip.agent.log.handler import Log
from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.node import Node
from tests.waiting import WAIT_TIMEOUT_S, wait_for


def test_half_closed_client_is_not_treated_as_hung_up() -> None:
    server, client = socket.socketpair()
    with server:
        assert not has_hung_up(server)
        client.shutdown(socket.SHUT_WR)  # as `socat` does at the end of its input
        assert not has_hung_up(server)
        client.close()
        assert has_hung_up(server)


@contextmanager
def control_socket(folder: Path, group: str | None = None, log: Any = None) -> Iterator[Path]:
    """Runs a control server that replies to "status" and "undrain" with 1, and yields its path."""
    config = SimpleNamespace(
        control_socket=folder / "control.sock", control_group=group, control_readers=None
    )
    node = cast(Node, SimpleNamespace(config=config, status=lambda: 1, undrain=lambda: 1))
    with ControlServer(node, runner=None, log=log):
        yield config.control_socket


@pytest.fixture
def control(tmp_path: Path) -> Iterator[Path]:
    with control_socket(tmp_path) as path:
        yield path


def refuse_chown(*_: Any) -> None:
    raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))


@pytest.mark.parametrize(
    ("group", "reason"),
    [("root", "CAP_CHOWN is missing"), ("no-such-group", "does not exist")],
)
def test_control_socket_is_for_root_only_if_its_group_cannot_be_set(
    group: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "chown", refuse_chown)
    output = StringIO()
    with control_socket(tmp_path, group, Log(stream=output)) as path:
        assert send_request(path, "undrain") == 1
        assert path.stat().st_mode & 0o777 == 0o660
    assert "only root may use the control socket" in output.getvalue()
    assert reason in output.getvalue()


def test_control_server_replies_without_free_descriptors(control: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket(socket.AF_UNIX) as asking, ExitStack() as files:
        resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 64, hard))
        files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        with suppress(OSError):
            while True:
                files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        asking.settimeout(WAIT_TIMEOUT_S)
        asking.connect(str(control))
        asking.sendall(b'{"do": "status"}\n')
        assert asking.recv(100) == b'{"answer": 1}\n'


def test_control_server_replies_if_no_thread_can_start(
    control: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_thread: Any) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert send_request(control, "status") == 1


def test_workers_take_turns_and_cannot_lock_out_the_operator(tmp_path, monkeypatch):
    monkeypatch.setattr(turns, "WORKERS_REQUESTS_MAX", 40)
    calls, may_end = [], threading.Event()

    def status():
        calls.append(None)
        return len(calls) > 1 or may_end.wait()

    config = SimpleNamespace(
        control_socket=(path := tmp_path / "c.sock"), control_group=None, control_readers=None
    )
    ask = partial(send_request, path, "status", timeout_s=WAIT_TIMEOUT_S)
    node = SimpleNamespace(config=config, status=status)
    with ControlServer(node, runner=None, log=None), ThreadPoolExecutor(41) as pool:
        workers = as_completed([pool.submit(ask, worker=True) for _ in range(41)])
        try:
            assert "already serving 40" in str(next(workers).exception())
            wait_for(lambda: calls, "the first worker's turn")
            assert (ask(), len(calls)) == (True, 2)
        finally:
            may_end.set()
        assert all(worker.result() for worker in workers)


def test_client_waits_at_a_full_backlog_until_its_limit(tmp_path):
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as first:
        listener.bind(str(path := tmp_path / "c.sock"))
        listener.listen(0)
        first.connect(str(path))
        with pytest.raises(HostError, match="did not answer"):
            send_request(path, "status", timeout_s=0.05)


@pytest.mark.parametrize("length", [65536, 65537, 65536 + 16, 65537 + 16, 1 << 20])
def test_no_part_of_an_overlong_request_is_executed(control: Path, length: int) -> None:
    request = b'{"do": "status"}'
    with socket.socket(socket.AF_UNIX) as client, client.makefile("rb") as replies:
        client.connect(str(control))
        client.sendall(request.rjust(length) + b"\n" + request + b"\n")
        client.shutdown(socket.SHUT_WR)
        first, second = replies
    assert second == b'{"answer": 1}\n'
    assert first == second if length == 65536 else b"longer than 65536 bytes" in first
