# SPDX-License-Identifier: BSD-2-Clause
"""Tests AF_XDP sockets on the interface of a running agent."""

from __future__ import annotations

import signal
import socket
import sys
from collections.abc import Iterator
from subprocess import PIPE, Popen

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.api.client import send_request
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.example_programs import socket_in, start
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.linux61,
    pytest.mark.needs("namespaces", "btf", "cgroups"),
]

host, hosts = nodes.host, nodes.hosts


@pytest.fixture
def client(hosts: nodes.Pair) -> Iterator[socket.socket]:
    hosts[1].namespace.exec(f"ethtool -K {DEVICE} tx off")
    with socket_in(hosts[1].namespace, hosts[1].address) as made:
        yield made


def opened(host: AgentHost, **options) -> xg.XskSockets:
    return host.namespace.run(lambda: xg.XskSockets.open(DEVICE, **options))


def forwarding(host: AgentHost) -> str:
    return send_request(host.folder / "control.sock", "status")["forwarding"]


def assert_receives(sockets: xg.XskSockets, host: AgentHost, client: socket.socket) -> None:
    def arrives() -> bool:
        client.sendto(b"question", (host.address, 53))
        return any(bytes(packet).endswith(b"question") for packet in sockets.packets(0.05))

    wait_for(arrives, "the datagram")


def test_socket_borrows_the_queues_and_outlives_restarts_of_the_agent(hosts, client) -> None:
    host, agent = hosts[0], hosts[0].start_synced()
    program = host.called_program()
    with opened(host, udp=53) as sockets, nodes.running(hosts[1]) as other:
        assert (host.called_program(), forwarding(host)) == (program, "xdp")
        assert_receives(sockets, host, client)
        nodes.wait_for_state(other, 1, xg.MemberState.ALIVE)
        with pytest.raises(xg.HostError, match="other AF_XDP sockets"):
            opened(host, udp=54)
        host.stop(agent, signal.SIGHUP)
        assert_receives(sockets, host, client)
        host.start_synced()
        assert_receives(sockets, host, client)
    wait_for(lambda: forwarding(host) == "copy", "the agent's loops")


def test_agent_takes_the_queues_back_from_a_killed_program(host: AgentHost, client) -> None:
    host.start_synced()
    with start(host.namespace, "respond.py", DEVICE, "53") as program:
        try:
            assert program.stdout.readline() == "ready\n"
            client.sendto(b"hello", (host.address, 53))
            assert client.recv(64) == b"hello"
        finally:
            program.kill()
    wait_for(lambda: forwarding(host) == "copy", "the agent's loops")


def test_socket_without_a_filter_cannot_take_the_agents_traffic(host: AgentHost) -> None:
    with nodes.running(host), pytest.raises(xg.HostError, match="pass udp="):
        opened(host)


def test_socket_warns_when_the_agent_detaches_and_works_with_the_next(
    host, client, recwarn
) -> None:
    agent = host.start_synced()
    with opened(host, udp=53) as sockets:
        host.stop(agent)
        wait_for(lambda: "the agent has detached" in str([*map(str, recwarn)]), "the warning")
        host.start_synced()
        assert_receives(sockets, host, client)


def test_agent_starts_after_the_socket_which_takes_the_hook_back_later(host, client) -> None:
    with opened(host, udp=53) as sockets:
        for _ in range(2):
            agent = host.start_synced()
            assert forwarding(host) == "xdp"
            assert_receives(sockets, host, client)
            host.stop(agent)
            assert_receives(sockets, host, client)
    assert host.xdp_program() is None


def test_udp_server_starts_while_the_agent_is_down_and_gets_af_xdp_later(host, client) -> None:
    host.stop(host.start_synced(), signal.SIGHUP)
    with pytest.warns(RuntimeWarning, match="no agent responded"):
        server = host.namespace.run(xg.UdpSocket.open, DEVICE, 53)
    with server:
        client.sendto(b"early", (host.address, 53))
        assert next(server.datagrams(WAIT_TIMEOUT_S)).payload == b"early"
        host.start_synced()
        assert_receives(server.sockets, host, client)


def test_socket_opens_before_the_agent_whose_last_run_has_left_its_program(host, client) -> None:
    host.stop(host.start_synced(), signal.SIGHUP)
    with pytest.warns(RuntimeWarning, match="no agent responded"):
        sockets = opened(host, udp=53)
    with sockets:
        host.start_synced()
        assert_receives(sockets, host, client)


OTHER_USER = f"""
import ctypes, os, socket, sys
import pyxdp_gossip as xg
sockets = xg.XskSockets
ctypes.CDLL(None).prctl(28, 4)  # SECBIT_NO_SETUID_FIXUP keeps the capabilities.
os.seteuid(65534)
if sys.argv[1] == "server":
    opened = sockets.open({DEVICE!r}, udp=53)
    print("ready", flush=True)
else:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind("\\0pyxdp-gossip/guest/%d" % socket.if_nametoindex({DEVICE!r}))
    listener.listen()
    agent = listener.accept()[0]
    agent.recv(99)
    socket.send_fds(agent, [b"proof"], [0])
    print(socket.recv_fds(agent, 99, 1)[:2], flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize(
    ("kind", "line", "mode"), [("server", b"ready", "xdp"), ("impostor", b"(b'', [])", "copy")]
)
def test_another_user_gets_the_queues_only_with_an_xdp_program(host, kind, line, mode) -> None:
    host.start_synced()
    command = [sys.executable, "-c", OTHER_USER, kind]
    with host.namespace.run(lambda: Popen(command, stdin=PIPE, stdout=PIPE)) as program:
        assert (program.stdout.readline().strip(), forwarding(host)) == (line, mode)
