# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `[control] readers` cannot crowd out other work."""

import json
import socket
from collections import defaultdict
from contextlib import ExitStack
from threading import get_ident
from types import SimpleNamespace

import pytest

from pyxdp_gossip.agent.control import readers, server
from pyxdp_gossip.api.client import readers_socket, send_request
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import cpu_budget
from pyxdp_gossip.units import NS_PER_S


def test_readers_with_all_their_connections_lock_out_nobody_else(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "WORKERS_REQUESTS_MAX", 4)
    monkeypatch.setattr(server, "CLIENTS_MAX", 4)
    path = tmp_path / "c.sock"
    config = SimpleNamespace(control_socket=path, control_group=None, control_readers="no-such")
    node = SimpleNamespace(config=config, status=lambda: {"warnings": []})
    log = SimpleNamespace(warning=lambda *_, **__: None)
    with server.ControlServer(node, runner=None, log=log), ExitStack() as stack:
        for _ in range(8):
            stack.enter_context(socket.socket(socket.AF_UNIX)).connect(str(readers_socket(path)))
        with pytest.raises(HostError, match="did not answer"):
            send_request(readers_socket(path), "status", timeout_s=0.05)
        assert send_request(path, "status") == send_request(path, "status", worker=True)


@pytest.fixture
def clock(monkeypatch):
    """A clock that only `sleep` advances.

    Each thread has its own, because the threads of an earlier test's clients may still be ending.
    """
    slept = defaultdict(list)
    fake = SimpleNamespace(
        sleep=lambda seconds: slept[get_ident()].append(seconds),
        monotonic=lambda: sum(slept[get_ident()]),
        monotonic_ns=lambda: round(fake.monotonic() * NS_PER_S),
        thread_time_ns=lambda: 0,
    )
    monkeypatch.setattr(cpu_budget, "time", fake)
    return fake


def replies(data, execute):
    near, far = socket.socketpair()
    with near, far, near.makefile() as lines:
        near.sendall(data)
        near.shutdown(socket.SHUT_WR)
        readers.Readers(execute).serve(far)
        far.shutdown(socket.SHUT_WR)
        return list(map(json.loads, lines))


@pytest.mark.parametrize("line", [b"", b"\xff", b"[]", b'{"do": []}', b'{"do": "state"}'])
def test_any_line_of_a_reader_is_rate_limited(line, clock):
    assert len(replies((line + b"\n") * 20, lambda _: 1)) == 20
    assert clock.monotonic_ns() >= 20 * readers.REST_MIN_NS


def test_readers_get_a_quarter_of_the_agents_thread(clock):
    replies(b'{"do": "stats"}\n' * 11, lambda _: clock.sleep(0.1))
    assert clock.monotonic() == pytest.approx(10 * 0.4 + 0.1, abs=0.05)


def test_overlong_request_ends_the_connection():
    assert replies(b"[" * 5000 + b"\n{}\n", None) == [{"error": "the request is not valid JSON"}]


def test_text_of_the_agents_failure_is_kept_from_readers():
    def fail(_):
        raise HostError("cannot reset 203.0.113.9")

    assert "203" not in replies(b'{"do": "state"}', fail)[0]["error"]
