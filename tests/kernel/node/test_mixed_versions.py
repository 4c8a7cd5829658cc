# SPDX-License-Identifier: BSD-2-Clause
"""Tests the last release's library and commands with this version's agent, and the reverse."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp.xsk_sockets import open_for_services
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.commands import run_command, start_command
from tests.kernel.example_programs import socket_in
from tests.released import build
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("older", ["agent", "client"])]

host, hosts = nodes.host, nodes.hosts
WEB = ("198.51.100.1", 80)


def importing(tree: Path) -> tuple[str, ...]:
    """Returns the wrapper under which Python imports the package from this tree."""
    return "env", f"PYTHONPATH={tree}", "PYTHONSAFEPATH=1"


@pytest.fixture
def agent(host: AgentHost, older: str) -> subprocess.Popen[str]:
    tree = build.released() if older == "agent" else ROOT
    process = host.start_synced(through=importing(tree))
    assert f"{tree}/pyxdp_gossip/" in Path(f"/proc/{process.pid}/maps").read_text()
    return process


@pytest.fixture
def client_tree(agent: subprocess.Popen[str], older: str) -> Path:
    """Returns the tree of the version that the running agent does not have."""
    return build.released() if older == "client" else ROOT


@contextmanager
def library_user(host: AgentHost, tree: Path, name: str) -> Iterator[subprocess.Popen[str]]:
    """Yields a function of `library_user.py` once it is ready, and asserts that it succeeds."""
    script = ROOT / "tests/released/library_user.py"
    argv = ["timeout", str(WAIT_TIMEOUT_S), *importing(tree), sys.executable, "-u", script]
    argv += [name, host.config]
    with host.namespace.run(
        lambda: subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
    ) as program:
        assert program.stdout.readline() == f"{tree}/pyxdp_gossip/__init__.py\n"
        assert program.stdout.readline() == "ready\n"
        yield program
    assert program.returncode == 0


@pytest.mark.parametrize("name", ["remote_node", "async_remote_node"])
def test_library_uses_an_agent_of_the_other_version(hosts, client_tree, name):
    with library_user(hosts[0], client_tree, name) as program, nodes.running(hosts[1]):
        program.wait()


@pytest.mark.usefixtures("agent")
def test_forwarders_sockets_borrow_from_an_agent_of_either_version(hosts):
    one, two = hosts
    with (
        socket_in(two.namespace, two.address) as client,
        one.namespace.run(open_for_services, DEVICE, [xg.Service.udp(one.address, 53)]) as sockets,
    ):
        client.sendto(b"question", (one.address, 53))
        assert bytes(next(sockets.packets(WAIT_TIMEOUT_S))).endswith(b"question")


def test_udp_socket_borrows_from_an_agent_of_the_other_version(hosts, client_tree):
    one, two = hosts
    two.namespace.exec(f"ethtool -K {DEVICE} tx off")
    with (
        socket_in(two.namespace, two.address) as client,
        library_user(one, client_tree, "borrower") as program,
    ):

        def has_ended() -> bool:
            client.sendto(b"question", (one.address, 53))
            return program.poll() is not None

        wait_for(has_ended, "the datagram", poll_s=0.1)


class Commands:
    """Runs one version's commands on a host."""

    def __init__(self, host: AgentHost, tree: Path) -> None:
        self._host = host
        self._config = "--config", str(host.config)
        self._how = {"namespace": host.namespace.name, "through": importing(tree)}

    def text(self, *words: str, status: int = 0) -> str:
        """Returns the output of a command, which must exit with this status."""
        done = run_command(*words, *self._config, **self._how)
        assert (done.returncode, done.stderr) == (status, ""), done.stdout
        return done.stdout

    def metrics(self) -> str:
        """Returns the result of one scrape of `export`."""

        def scrape() -> str | None:
            connection = HTTPConnection("127.0.0.1", 9469, WAIT_TIMEOUT_S)
            try:
                connection.request("GET", "/metrics")
                return connection.getresponse().read().decode()
            except ConnectionRefusedError:
                return None
            finally:
                connection.close()

        with start_command("export", *self._config, **self._how) as exporter:
            try:
                return wait_for(lambda: self._host.namespace.run(scrape), "the exporter")
            finally:
                exporter.kill()


@pytest.fixture
def client(hosts: nodes.Pair) -> Iterator[socket.socket]:
    """Connects host 2 to host 1, outside the cgroup. An agent finds the session when it starts."""
    one, two = hosts
    one.namespace.ip(f"addr add {WEB[0]}/32 dev lo")
    two.namespace.ip(f"route add {WEB[0]} via {one.address}")
    with (
        one.namespace.run(socket.create_server, WEB) as listener,
        two.namespace.run(socket.create_connection, WEB, WAIT_TIMEOUT_S) as connection,
        listener.accept()[0],
    ):
        yield connection


def test_commands_query_an_agent_of_the_other_version(hosts, client, client_tree):
    one, two = hosts
    commands, node = Commands(one, client_tree), xg.RemoteNode(one.config)
    with nodes.running(two):
        wait_for(lambda: node.owner(xg.Session.tcp(client.getsockname(), WEB)) == 1, "the session")
        nodes.wait_for_state(node, 2, xg.MemberState.ALIVE)
        wait_for(lambda: "no_listener" in str(node.status()["pop_problems"]), "host 2's problem")
        assert "host 2: no_listener" in commands.text("status", status=1)
        assert two.address in commands.text("members")
        for words in ["sessions"], ["owner", two.address], ["dump"]:
            assert str(client.getsockname()[1]) in commands.text(*words)
        assert "history of host 2" in commands.text("history", two.address, status=1)
        assert 'pyxdp_gossip_members{state="alive"} 1' in commands.metrics()


def test_commands_control_an_agent_of_the_other_version(host, agent, client_tree):
    commands, node = Commands(host, client_tree), xg.RemoteNode(host.config)
    commands.text("drain", "--force", "--wait")
    assert (node.is_ready, node.is_draining) == (False, True)
    commands.text("undrain")
    assert (node.is_ready, node.is_draining) == (True, False)
    commands.text("ready")
    commands.text("reload")
    commands.text("upgrade")
    assert agent.wait(WAIT_TIMEOUT_S) == 0
    assert host.attached()
    commands.text("detach")
    nodes.assert_nothing_is_left(host)


def test_leave_stops_an_agent_of_the_other_version(host, agent, client_tree):
    Commands(host, client_tree).text("leave")
    assert agent.wait(WAIT_TIMEOUT_S) == 0
    nodes.assert_nothing_is_left(host)
