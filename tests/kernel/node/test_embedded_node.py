# SPDX-License-Identifier: BSD-2-Clause
"""Tests that commands and worker processes reach a node that runs inside a program."""

from __future__ import annotations

import json
import multiprocessing
import socket
import subprocess
import urllib.request

import pytest

import pyxdp_gossip as xg
from tests.kernel import nodes
from tests.kernel.agent_host import AgentHost
from tests.kernel.commands import run_command, start_command
from tests.kernel.nodes import QUIC4, QUIC6
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

host, hosts = nodes.host, nodes.hosts
MANY = [xg.Session.udp(f"203.0.113.10:{port}", "198.51.100.1:443") for port in range(1, 2001)]


def command(host: AgentHost, *words: str) -> subprocess.CompletedProcess[str]:
    return run_command(*words, "--config", str(host.config), namespace=host.namespace.name)


@pytest.mark.linux61
def test_commands_reach_the_node_until_it_stops(hosts: nodes.Pair) -> None:
    host = hosts[0]
    with nodes.both(hosts) as (node, _):
        assert json.loads(command(host, "status", "--json").stdout)["host"] == 1
        assert "does not answer" not in command(host, "doctor").stdout
        assert command(host, "drain").returncode == 0
        assert node.status()["draining"]
        assert "embedded" in command(host, "reload").stderr
    assert not node.config.control_socket.exists()


@pytest.mark.linux61
def test_exporter_reads_the_nodes_status(host: AgentHost) -> None:
    def metrics() -> bytes:
        try:
            return host.namespace.run(
                urllib.request.urlopen, "http://127.0.0.1:9469/metrics"
            ).read()
        except OSError:
            return b""

    words = "export", "--config", str(host.config)
    with nodes.running(host), start_command(*words, namespace=host.namespace.name) as exporter:
        try:
            assert b"agent_up 1.0" in wait_for(metrics, "the exporter")
        finally:
            exporter.kill()


@pytest.mark.linux61
def test_node_without_control_has_no_socket(host: AgentHost) -> None:
    node = xg.Node(host.config, control=False)
    host.namespace.run(node.start)
    exists = node.config.control_socket.exists()
    node.stop()
    assert not exists


def work(claims: xg.Node | xg.RemoteClaims) -> None:
    for session in (QUIC4, QUIC6, *MANY):
        claims.claim(session)
    claims.release(MANY[-1])
    with pytest.raises(xg.ConfigError, match="not a service"):
        claims.claim("udp 203.0.113.9:1 -> 198.51.100.1:53")
    with pytest.raises(ValueError, match="only UDP"):
        claims.claim("203.0.113.9:1 -> 198.51.100.1:80")


@pytest.mark.parametrize("inherits_the_node", [True, False])
def test_worker_claims_and_releases_sessions(hosts: nodes.Pair, inherits_the_node: bool) -> None:
    with nodes.both(hosts) as (node, other):
        claims = node if inherits_the_node else xg.RemoteClaims(hosts[0].config)
        worker = multiprocessing.get_context("fork").Process(target=work, args=(claims,))
        worker.start()
        worker.join()
        assert worker.exitcode == 0
        wait_for(lambda: other.owner(MANY[-2]) == 1, "the claims")
        assert {node.owner(session) for session in (QUIC4, QUIC6, *MANY[:-1])} == {1}
        ((_, released),) = node.find("203.0.113.10:2000") or [(None, None)]
        assert released is None or released.is_closed


@pytest.mark.linux61
def test_worker_learns_that_its_node_has_stopped(host: AgentHost) -> None:
    def is_refused() -> bool:
        try:
            claims.claim(next(sessions))
        except xg.HostError as error:
            return "is the agent running?" in str(error)
        return False

    claims, sessions = xg.RemoteClaims(host.config), iter(MANY)
    with nodes.running(host):
        claims.claim(QUIC4)
    wait_for(is_refused, "the error")


@pytest.mark.linux61
def test_running_node_accepts_single_values_and_tuples(host):
    session, web = "udp 203.0.113.9:1 -> 198.51.100.1:4433", ("198.51.100.1", 80)
    host.namespace.ip(f"addr replace {web[0]}/32 dev lo")
    with host.namespace.run(socket.create_server, web), nodes.running(host) as node:
        assert len(node.change_services(("198.51.100.1", 4433, "udp"))) == len(nodes.SERVICES)
        node.claim(session)
        wait_for(lambda: node.owner(session) == node.host_id, "the claim")
        node.change_hand_off(True)
        wait_for(lambda: node.status()["services"][0]["refusal"] is None, "the listener")
        node.set_backends(gone="10.0.0.9", unserved=web)
        wait_for(lambda: node.status()["services"][0]["refusal"], "the refusal")
        gone = node._call(lambda agent: agent.sessions.sources.nat.sessions.gone)
        assert gone == {socket.inet_aton("10.0.0.9")}
