# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/pop_director.py and the README's forwarder in front of real agents and nginx."""

import signal
import socket
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from pyxdp_gossip import RemoteNode
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.distance import Distance
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.box.proxies.director import backends_of
from tests.pages import code_blocks
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

DIRECTOR = ROOT / "examples/pop_director.py"
OTHER_MAC = "02:00:00:00:77:77"


def start_director(box, host, settings):
    box.run_in(box.host_namespace(host), ["ip", "address", "flush", "lo", "scope", "global"])
    box.agent(host).configure(settings)
    argv = [sys.executable, str(DIRECTOR), str(box.agent(host).config)]
    process = box.start_on_host(host, "director", argv)
    process.wait_until(lambda: "ready" in process.log.read_text(), "the director")
    process.log.write_text("")
    return process


def wait_for_state(box, viewer, host, state):
    with RemoteNode(box.agent(viewer).config) as node:
        wait_for(lambda: node.members().get(host) == state, f"host {host} to be {state}")


def connect(box, stack, count=24):
    """Opens connections at once, and maps each to the host that serves it."""
    clients = []
    for _ in range(count):
        client = stack.enter_context(closing(HTTPConnection(box.vip, box.port)))
        family = socket.AF_INET6 if ":" in box.vip else socket.AF_INET
        client.sock = call_inside(box.client_namespace(1), socket.socket, family)
        client.sock.setblocking(False)
        client.sock.connect_ex((box.vip, box.port))
        client.sock.settimeout(WAIT_TIMEOUT_S)
        client.auto_open = False  # It would reconnect from the test's own namespace.
        clients.append(client)
    return backends_of(clients)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ipv6", "settings"),
    [
        (False, init_settings()),
        (True, {"service": [{"vip": names.VIP6, "port": 80, "protocol": "tcp"}]}),
    ],
    ids=["as init writes it", "IPv6 without hand-off"],
)
def test_director_follows_the_members(make_box, ipv6, settings):
    box = make_box(hosts=4, ipv6=ipv6)
    box.set_next_hops([1])
    box.set_distance(1, Distance(rtt_ms=40, jitter_ms=2))
    box.start_agent(2, settings)
    director = start_director(box, 1, settings)
    with ExitStack() as stack:
        clients = connect(box, stack)
        assert set(clients.values()) == {2}

        box.start_agent(3, settings)
        wait_for_state(box, 1, 3, "alive")
        clients |= (joined := connect(box, stack))
        assert set(joined.values()) == {2, 3}

        with RemoteNode(box.agent(2).config) as node:
            node.drain()
        wait_for_state(box, 1, 2, "draining")
        clients |= (drained := connect(box, stack))
        assert set(drained.values()) == {3}
        assert backends_of(clients) == clients

        script = f"sysctl net.ipv4.conf.eth0.arp_notify=1; ip link set eth0 address {OTHER_MAC}"
        box.run_in(box.host_namespace(3), ["sh", "-ec", script])
        clients |= (moved := connect(box, stack))
        assert set(moved.values()) == {3}
        assert backends_of(clients) == clients

        assert director.stop(signal.SIGKILL) == -signal.SIGKILL
        assert backends_of(clients) == clients
        start_director(box, 1, settings)
        assert backends_of(clients) == clients

        box.start_agent(4, settings)
        box.kill_host(3)
        wait_for_state(box, 1, 3, "dead")
        assert set(connect(box, stack).values()) == {4}
        kept = {client: host for client, host in clients.items() if host == 2}
        assert backends_of(kept) == kept
        lost = [next(iter(drained)), next(iter(moved))]  # Each reset takes a retransmission.
        assert backends_of(lost) == dict.fromkeys(lost)


@pytest.mark.slow
def test_connections_move_between_directors_which_never_select_each_other(make_box):
    box = make_box(hosts=4)
    box.start_agents([3, 4], init_settings())
    for host in 1, 2:
        box.stop_proxy(host)
        start_director(box, host, init_settings())
    box.set_next_hops([1])
    with ExitStack() as stack:
        clients = connect(box, stack, 40)
        assert set(clients.values()) == {3, 4}
        box.set_next_hops([2])
        assert backends_of(clients) == clients
    box.stop_proxy(3)  # This host reports the same problem later than the directors would have.
    wait_for(lambda: "no_listener" in str(box.status(3)["problems"]), "the control", poll_s=0.2)
    assert "no_listener" not in str(box.status(1)["problems"])


@pytest.mark.slow
def test_director_does_not_take_a_connection_for_its_own(make_box):
    """Its XDP program sees the whole handshake before the backend has announced the connection."""
    box = make_box(hosts=3)
    box.set_next_hops([1])
    box.start_agent(2, init_settings())
    director = start_director(box, 1, init_settings())
    with ExitStack() as stack:
        box.freeze_agent(2)
        clients = connect(box, stack, 3)
        director.stop(signal.SIGKILL)
        assert backends_of(clients) == dict.fromkeys(clients, 2)
        box.thaw_agent(2)
        start_director(box, 1, init_settings())
        box.start_agent(3, init_settings())
        box.kill_host(2)
        assert backends_of(clients) == dict.fromkeys(clients)


@pytest.mark.needs
def test_director_has_at_most_40_lines():
    assert len(DIRECTOR.read_text().splitlines()) <= 40


def test_agent_serves_what_the_readme_forwarder_sends(make_box):
    """The hand-off would select host 3, because host 2 is draining."""
    box, settings = make_box(hosts=3), init_settings()
    box.set_next_hops([1])
    box.stop_proxy(1)
    box.start_agent(2, init_settings(hand_off=False))
    box.start_agent(3, settings)
    with RemoteNode(box.agent(2).config) as node:
        node.drain()
    box.agent(1).configure(settings)
    client = HTTPConnection(box.vip, box.port, WAIT_TIMEOUT_S, source_address=("", 51000))
    program = code_blocks(ROOT / "README.md")[1]
    for shown, used in {
        '"pop.toml"': repr(str(box.agent(1).config)),
        "203.0.113.9": names.client_address(1).ipv4,
        ":443": f":{box.port}",
        ", 7)": ", 2)",
    }.items():
        assert shown in program
        program = program.replace(shown, used)
    process = box.start_on_host(1, "program", [sys.executable, "-uc", program])
    process.wait_until(lambda: "mode: copy" in process.log.read_text(), "the program")
    with closing(client):
        call_inside(box.client_namespace(1), client.connect)
        assert backends_of([client]) == {client: 2}
