# SPDX-License-Identifier: BSD-2-Clause
"""Tests servers that embed a Node: deployments, unexpected ends, workers, gevent and the GIL."""

import signal
import socket
import sys
import time
from contextlib import ExitStack, suppress

import pytest

from pyxdp_gossip.popbox import agents, names
from pyxdp_gossip.popbox.namespaces import inside
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

CLIENTS = 8
# The server replies with its host's id. On SIGUSR1 it runs its second argument.
SERVER = """
import asyncio, ctypes, logging, os, signal, sys, threading
import pyxdp_gossip as xg
logging.basicConfig(level="INFO", format="%(levelname)s %(message)s")
async def reply(reader, writer):
    while await reader.read(1):
        writer.write(name)
async def serve():
    loop, stop = asyncio.get_running_loop(), asyncio.Event()
    loop.set_exception_handler(lambda *_: None)
    loop.add_signal_handler(signal.SIGTERM, stop.set)
    loop.add_signal_handler(signal.SIGUSR1, exec, sys.argv[2], globals())
    await asyncio.start_server(reply, "0.0.0.0", 80)
    node.wait_synced()
    print("serving with", node)
    await stop.wait()
async def serve_with_node():
    async with node:
        await serve()
node = xg.Node(sys.argv[1])
name = bytes([node.host_id])
print(node)
"""
CLAIMING = """
import logging, signal, socket, sys
import pyxdp_gossip as xg
logging.basicConfig(level="INFO")
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with socket.socket(type=socket.SOCK_DGRAM) as server, xg.Node(sys.argv[1]) as node:
    server.bind((sys.argv[2], 4000))
    node.wait_synced()
    print("serving")
    while True:
        client = server.recvfrom(1)[1]
        node.claim(xg.Session.udp(client, node.config.services[0]))
        server.sendto(bytes([node.host_id]), client)
"""
WITH = "with node: asyncio.run(serve())"
ASYNC_WITH = "asyncio.run(serve_with_node())"
NO_STOP = "node.start(); asyncio.run(serve())"
# These threads hold the GIL without using a core.
BUSY = """
def work(hold=ctypes.PyDLL(None).usleep):
    while True:
        hold(500)
for _ in range(16):
    threading.Thread(target=work, daemon=True).start()
"""


def settings_of_init():
    service = {"vip": names.VIP4, "port": 80, "protocol": "tcp"}
    return agents.init_settings() | {"service": [service]}


def launch(box, host, code, on_signal="", name="server", **host_keys):
    """Starts a program with the file that `init` writes, and further keys in [host]."""
    settings = settings_of_init()
    settings["host"] = settings.get("host", {}) | host_keys
    box.agent(host).configure(settings)
    argv = [sys.executable, "-Buc", code, str(box.agent(host).config), on_signal]
    return box.start_on_host(host, name, argv)


def wait_logged(server, text):
    server.wait_until(lambda: text in server.log.read_text(), text, WAIT_TIMEOUT_S)


def serve(box, main=WITH, on_signal="", **host_keys):
    servers = [launch(box, host, SERVER + main, on_signal, **host_keys) for host in box.host_ids]
    for server in servers:
        wait_logged(server, "serving with")
    return servers


def output_of(server):
    server.popen.wait(WAIT_TIMEOUT_S)
    return server.log.read_text()


def reply_to(client):
    try:
        client.send(b"?")
        return client.recv(1)[0]
    except ConnectionResetError:
        return "reset"


@pytest.fixture
def connect():
    """Yields a function that connects clients to a host, and then routes them to host 1."""

    def connect_to(box, host):
        def is_known():
            members = box.status(1)["members"]
            return any(
                member["host"] == host and member["sessions"] >= CLIENTS for member in members
            )

        box.set_next_hops([host])
        with inside(box.client_namespace(1)):
            clients = [stack.enter_context(socket.socket()) for _ in range(CLIENTS)]
        for client in clients:
            client.settimeout(WAIT_TIMEOUT_S)
            client.connect((names.VIP4, 80))
        wait_for(is_known, "the sessions", poll_s=0.2)
        box.set_next_hops([1])
        assert set(map(reply_to, clients)) == {host}
        return clients

    with ExitStack() as stack:
        yield connect_to


@pytest.mark.parametrize(
    "main",
    [WITH, ASYNC_WITH, NO_STOP],
    ids=["with", "async with", "exit"],
)
@pytest.mark.linux61
def test_deployment_keeps_other_hosts_clients(make_box, connect, main):
    box = make_box(hosts=2, proxy="none")
    server, _ = serve(box, main)
    clients = connect(box, 2)
    server.send(signal.SIGTERM)
    output = output_of(server)
    assert set(map(reply_to, clients)) == {2}
    assert "leaving with sessions" not in output
    assert "ERROR ended" not in output
    wait_logged(launch(box, 1, SERVER + main, name="next"), "serving with")
    assert set(map(reply_to, clients)) == {2}


@pytest.mark.linux61
def test_deployment_with_on_stop_leave_detaches_and_warns(make_box, connect):
    box = make_box(hosts=3, proxy="none")
    forwarder, _, bystander = serve(box, on_stop="leave")
    clients = connect(box, 2)
    bystander.send(signal.SIGTERM)
    assert "leaving with sessions" not in output_of(bystander)
    forwarder.send(signal.SIGTERM)
    assert "WARNING leaving with sessions" in output_of(forwarder)
    assert set(map(reply_to, clients)) == {"reset"}


def test_restart_of_an_agent_by_sigterm_keeps_other_hosts_clients(make_box, connect):
    box = make_box(hosts=2, proxy="none")
    wait_logged(launch(box, 2, SERVER + WITH), "serving with")
    box.start_agent(1, settings_of_init())
    clients = connect(box, 2)
    assert box.agent(1).stop(signal.SIGTERM) == 0
    assert set(map(reply_to, clients)) == {2}
    box.start_agent(1, settings_of_init())
    assert set(map(reply_to, clients)) == {2}


@pytest.mark.parametrize(("encapsulation", "stays"), [("gue", True), ("vxlan", False)])
def test_claimed_clients_of_an_ended_program_get_another_server(make_box, encapsulation, stays):
    """The claims never expire, so only the end of the program can free the client."""
    box, settings = make_box(hosts=2, proxy="none"), agents.init_settings(hand_off=False)
    settings["dataplane"]["encapsulation"] = encapsulation
    settings["gossip"]["idle_timeout_s"] = 0
    settings["service"] = [{"vip": names.VIP4, "port": 4000, "protocol": "udp", "sessions": "none"}]
    servers = []
    for host in box.host_ids:
        box.agent(host).configure(settings)
        argv = [sys.executable, "-Buc", CLAIMING, str(box.agent(host).config), names.VIP4]
        servers.append(box.start_on_host(host, "server", argv))
        wait_logged(servers[-1], "serving")
    with inside(box.client_namespace(1)):
        client = socket.socket(type=socket.SOCK_DGRAM)

    def answering_host():
        with suppress(TimeoutError, ConnectionRefusedError):
            return reply_to(client)

    with client:
        client.settimeout(1)
        client.connect((names.VIP4, 4000))
        box.set_next_hops([2])
        assert wait_for(answering_host, "a reply") == 2
        wait_for(lambda: any(one["sessions"] for one in box.status(1)["members"]), "the claim")
        box.set_next_hops([1])
        assert wait_for(answering_host, "a forwarded reply") == 2
        servers[1].send(signal.SIGTERM)
        output = output_of(servers[1])
        wait_for(lambda: answering_host() == 1, "a reply of the other server")
    assert ("still attached" in output) == stays


@pytest.mark.parametrize(
    ("cause", "reason"),
    [("del node", "last reference"), ("os.setuid(65534)", "Error: "), ("", "address")],
    ids=["reference", "privileges", "address"],
)
def test_unexpected_end_is_logged_as_an_error(make_box, cause, reason):
    box = make_box(hosts=2, proxy="none")
    server, _ = serve(box, NO_STOP, cause)
    server.send(signal.SIGUSR1)
    if not cause:
        renumber = (
            "address flush dev eth0 to 10.8.0.11\naddress add 10.8.0.99/24 dev eth0\n"
            "route replace default via 10.8.0.1\n"
        )
        box.run_in(box.host_namespace(1), ["ip", "-batch", "-"], renumber)
    wait_logged(server, "ERROR ended")
    assert reason in server.log.read_text().partition("ERROR ended")[2].splitlines()[0]


@pytest.mark.linux61
def test_second_process_is_pointed_to_remote_node(make_box):
    box = make_box(hosts=1, proxy="none")
    [first] = serve(box, WITH + "\nprint(node)")
    error = output_of(launch(box, 1, SERVER + WITH, name="second")).splitlines()[-1]
    assert "RunningError" in error
    assert "RemoteNode" in error
    assert box.status(1)["host"] == 1
    first.send(signal.SIGTERM)
    for state in ("not started", "synced", "stopped"):
        assert f"<Node host 1, {state}>" in output_of(first)


@pytest.mark.parametrize("patched", ["", "select=False"])
@pytest.mark.linux61
def test_gevent_is_pointed_to_remote_node(make_box, patched):
    patch = f"from gevent import monkey; monkey.patch_all({patched})"
    server = launch(make_box(hosts=1, proxy="none"), 1, patch + SERVER + WITH)
    error = output_of(server).splitlines()[-1]
    assert "HostError" in error
    assert "RemoteNode" in error


def test_starved_node_names_the_gil_and_finds_a_dead_host(make_box, connect):
    box = make_box(hosts=3, proxy="none")
    servers = serve(box, on_signal=BUSY)
    moved, lost = connect(box, 2), connect(box, 3)
    for _ in range(4):  # As the control, a node is late for another reason.
        servers[0].freeze()
        time.sleep(0.6)
        servers[0].send(signal.SIGCONT)
        assert "starved" not in str(box.status(1)["problems"])
    for server in servers:
        server.send(signal.SIGUSR1)
    for server in servers:
        wait_logged(server, "GIL")
    box.kill_host(3)
    box.set_next_hops([1])
    assert set(map(reply_to, lost)) == {"reset"}
    assert set(map(reply_to, moved)) == {2}
