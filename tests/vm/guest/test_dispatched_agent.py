# SPDX-License-Identifier: BSD-2-Clause
"""Kills, restarts and stops an agent that shares libxdp's dispatcher with xdp-filter."""

from __future__ import annotations

import json
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.kernel import agent_host
from tests.kernel.agent_host import AgentHost, wait_for
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace, command
from tests.vm.guest.filter_program import FILTER, names, xdp_filter

DEVICE = agent_host.DEVICE
BOTH = f"{FILTER}, xg_entry"
PATIENCE_S = 150.0  # Python starts slowly in the guest.


@pytest.fixture
def ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[AgentHost, Namespace]]:
    """Yields a host with xdp-filter on its interface, and the namespace of its link peer."""
    monkeypatch.setattr(agent_host, "WAIT_TIMEOUT_S", PATIENCE_S)
    with own_namespaces() as make, agent_host.agent_host(make("a"), tmp_path) as host:
        far = make("r")
        host.connect(far)
        far.ip(f"addr add 10.8.0.99/24 dev {DEVICE}")
        xdp_filter(host.namespace, "load", "--policy", "allow", DEVICE)
        yield host, far


def has_program(host: AgentHost) -> bool:
    """Returns whether the pinned array of the dispatcher entry holds a program to call."""
    [pin] = host.pins.glob("entry*")
    return bool(json.loads(command("bpftool", "-j", "map", "dump", "pinned", str(pin))))


def test_agent_in_a_dispatcher_can_be_killed_restarted_and_stopped(
    ends: tuple[AgentHost, Namespace],
) -> None:
    host, far = ends
    with ExitStack() as stack:
        listener = stack.enter_context(host.namespace.run(socket.create_server, (host.address, 80)))
        client = stack.enter_context(far.run(socket.create_connection, (host.address, 80)))
        server = stack.enter_context(listener.accept()[0])

        def is_alive() -> bool:
            client.sendall(b"?")
            server.sendall(server.recv(1))
            return client.recv(1) == b"?"

        agent = host.start_synced()
        assert (names(host.namespace), is_alive()) == (BOTH, True)
        agent.send_signal(signal.SIGKILL)
        agent.wait()
        assert (names(host.namespace), has_program(host), is_alive()) == (BOTH, True, True)
        agent = host.start_synced()
        assert (names(host.namespace), is_alive()) == (BOTH, True)
        host.stop(agent)
        assert (names(host.namespace), is_alive()) == (FILTER, True)
        assert not host.pins.exists()


def test_agent_reattaches_after_its_dispatcher_is_detached(
    ends: tuple[AgentHost, Namespace],
) -> None:
    host, _ = ends
    agent = host.start_synced()
    host.namespace.ip(f"link set {DEVICE} xdp off")
    wait_for(lambda: names(host.namespace) == "xg_redirect", "the program, now alone")
    host.stop(agent)
    assert host.xdp_program() is None
