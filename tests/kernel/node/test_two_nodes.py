# SPDX-License-Identifier: BSD-2-Clause
"""Tests claims, counters and explanations with two connected nodes that all tests share."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.l2 import Ether

from pyxdp_gossip import ConfigError, Explanation, MemberState, Node, Session
from pyxdp_gossip.config.gossip import IDLE_TIMEOUT_S
from pyxdp_gossip.event_records import EventKind, session_in
from pyxdp_gossip.forward.stats import VERDICTS
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.nodes import QUIC4, QUIC6, Pair, both, two_hosts, wait_for_state
from tests.waiting import wait_for

NO_SERVICE = Session.udp("203.0.113.9:51000", "198.51.100.1:444")


@pytest.fixture(scope="module")
def at_work(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Pair, tuple[Node, Node]]]:
    """Yields both hosts and their running nodes."""
    folder = tmp_path_factory.mktemp("hosts")
    with own_namespaces() as make, two_hosts(make, folder) as hosts, both(hosts) as nodes:
        yield hosts, nodes


@pytest.fixture
def hosts(at_work: tuple[Pair, tuple[Node, Node]]) -> Pair:
    return at_work[0]


@pytest.fixture
def two_nodes(at_work: tuple[Pair, tuple[Node, Node]]) -> Iterator[tuple[Node, Node]]:
    """Yields the nodes, and releases the test's claims afterwards."""
    _, nodes = at_work
    yield nodes
    for session in (QUIC4, QUIC6):
        for node in nodes:
            node.release(session)
        for node in nodes:
            wait_for(lambda n=node, s=session: n.owner(s) is None, "the release")


@pytest.mark.full
def test_failed_call_raises_in_the_caller_and_the_node_keeps_running(
    two_nodes: tuple[Node, Node],
) -> None:
    node, _ = two_nodes
    for call in (node.owner, node.claim, node.release):
        with pytest.raises(ConfigError, match=r"198\.51\.100\.1:444 is not a service"):
            call(NO_SERVICE)
    node.claim(QUIC4)
    assert (node.owner(QUIC4), node.failure) == (1, None)


@pytest.mark.parametrize("session", [QUIC4, QUIC6], ids=["IPv4", "IPv6"])
def test_claim_and_its_release_are_known_at_both_hosts(
    two_nodes: tuple[Node, Node], session: Session
) -> None:
    one, two = two_nodes
    assert (one.owner(session), two.owner(session)) == (None, None)
    one.claim(session)
    one.claim(session)
    assert one.owner(session) == 1
    wait_for(lambda: two.owner(session) == 1, "the claim at the other host")
    one.release(session)
    wait_for(lambda: one.owner(session) is None, "the release")
    wait_for(lambda: two.owner(session) is None, "the release at the other host")
    two.claim(session)
    wait_for(lambda: one.owner(session) == 2, "the claim of the other host")


def test_claim_does_not_wait_for_the_agents_next_iteration(two_nodes: tuple[Node, Node]) -> None:
    one, two = two_nodes
    go_on = threading.Event()
    one._runner.post(lambda _: go_on.wait(WAIT_TIMEOUT_S))
    one.claim(QUIC4)
    one.claim(QUIC6)
    one.claim(QUIC4)
    assert not go_on.is_set()
    go_on.set()
    wait_for(lambda: {two.owner(session) for session in (QUIC4, QUIC6)} == {1}, "the claims")


def backdate(lookup, session: Session) -> None:
    """Makes a claim as old as the idle timeout.

    Soon after a boot that time is negative, so it cannot be the time of an event record.
    """
    identifier = session_in(lookup._record(session, EventKind.OPEN, 0).pack())
    lookup._claims.renew(identifier, time.monotonic_ns() - IDLE_TIMEOUT_S * 10**9)


def test_claim_that_is_not_renewed_in_time_is_released(two_nodes: tuple[Node, Node]) -> None:
    fresh = Session.udp("203.0.113.9:51002", "198.51.100.1:443")
    one, two = two_nodes
    for session in (QUIC4, QUIC6, fresh):
        one.claim(session)
    wait_for(lambda: two.owner(fresh) == 1, "the claims at the other host")
    one._call(lambda agent: backdate(agent.sessions.lookup, QUIC4))
    for session in (QUIC6, fresh):  # The application renews these claims.
        one.release(session)
        one.claim(session)
    wait_for(lambda: one.owner(QUIC4) is None, "the end of the idle one")
    # A release and its renewal may travel in different batches. The marker follows them all.
    one.claim(marker := Session.udp("203.0.113.9:51003", "198.51.100.1:443"))
    wait_for(lambda: two.owner(marker) == 1, "the marker at the other host")
    for node in (one, two):
        assert [node.owner(session) for session in (QUIC4, QUIC6, fresh)] == [None, 1, 1]


def test_release_of_another_hosts_session_changes_nothing(two_nodes: tuple[Node, Node]) -> None:
    one, two = two_nodes
    one.claim(QUIC4)
    one.claim(QUIC6)
    wait_for(lambda: two.owner(QUIC6) == 1, "the claims at the other host")
    two.release(QUIC4)
    two.claim(Session.udp("203.0.113.9:51001", "198.51.100.1:443"))
    marker = Session.udp("203.0.113.9:51001", "198.51.100.1:443")
    wait_for(lambda: one.owner(marker) == 2, "what was told later")
    assert (one.owner(QUIC4), two.owner(QUIC4)) == (1, 1)


def test_snapshot_of_the_counters_grows_with_traffic_and_adds_up(
    hosts: Pair, two_nodes: tuple[Node, Node]
) -> None:
    one, _ = two_nodes
    before = one.stats()
    with hosts[1].namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for number in range(3):
            sender.sendto(bytes([number]), (hosts[0].address, 9))
    wait_for(lambda: one.stats().since(before)["passed_no_service"] >= 3, "the datagrams counted")
    after = one.stats()
    assert after.frames == sum(after[name] for name in VERDICTS)
    report = one.report()
    assert (report["host"], report["attached"], report["members"]) == (
        1,
        "native",
        {"2": "alive"},
    )
    assert set(report["dataplane"]) == set(after.counters)


def frame_of(session: Session, flags: str = "A") -> bytes:
    """Returns a packet of the session as the router sends it."""
    layers = Ether(dst="02:00:00:00:00:01", src="02:00:00:00:00:fe") / IP(
        src=str(session.client), dst=str(session.vip)
    )
    ports = {"sport": session.client_port, "dport": session.port}
    return bytes(
        layers / (UDP(**ports) if session.protocol == "udp" else TCP(flags=flags, **ports))
    )


def agreed(host: AgentHost, node: Node, frame: bytes) -> Explanation:
    """Returns the frame's explanation, after asserting that the XDP program agrees with it."""
    found = node.explain(frame)
    run = host.test_run(frame)
    # The loop writes the outer headers, so there are no bytes to compare.
    if run.action == "redirect":
        assert found.action == "tx"
        return found
    assert run.action == found.action
    if found.action != "drop":
        assert run.frame == found.output
    return found


def test_live_host_explains_what_its_program_does(
    hosts: Pair, two_nodes: tuple[Node, Node]
) -> None:
    web = Session.tcp("203.0.113.9:51000", "198.51.100.1:80")
    far = Session.tcp("203.0.113.9:51000", "198.51.100.9:80")
    one, two = two_nodes
    two.claim(QUIC4)
    wait_for(lambda: one.owner(QUIC4) == 2, "the claim")
    stray = agreed(hosts[0], one, frame_of(QUIC4))
    assert (stray.ending, stray.owner, stray.session) == ("stray_forwarded", 2, QUIC4)
    assert "kernel_unknown" in [step.name for step in stray.steps]
    assert agreed(hosts[1], two, frame_of(QUIC4)).ending == "passed_own"
    assert agreed(hosts[0], one, frame_of(web, "S")).ending == "passed_syn"
    assert agreed(hosts[0], one, frame_of(web, "A")).ending == "miss_flooded"
    assert agreed(hosts[0], one, frame_of(web, "F")).ending == "dropped_no_flags"
    assert agreed(hosts[0], one, frame_of(far)).ending == "passed_no_service"
    assert agreed(hosts[0], one, b"\0" * 60).ending == "passed_not_ip"


def test_live_host_uses_its_kernels_sockets_to_explain(
    hosts: Pair, two_nodes: tuple[Node, Node]
) -> None:
    def connected() -> socket.socket:
        mine = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        mine.bind(("198.51.100.1", 443))
        mine.connect(("203.0.113.9", 51000))
        return mine

    hosts[0].namespace.ip("addr add 198.51.100.1/32 dev lo")
    hosts[0].namespace.ip("route add 203.0.113.0/24 dev xg0")
    one, two = two_nodes
    # The client reaches this host first.
    assert hosts[0].test_run(frame_of(QUIC4)).action == "pass"
    two.claim(QUIC4)
    wait_for(lambda: one.owner(QUIC4) == 2, "the claim")
    with hosts[0].namespace.run(connected):
        before = one.stats()
        found = one.explain(frame_of(QUIC4))
        assert (found.ending, found.steps[-1].name) == ("passed_stale_entry", "kernel_knows")
        assert one.stats().since(before).passed_stale_entry == 0
        agreed(hosts[0], one, frame_of(QUIC4))
    hosts[0].namespace.ip("addr del 198.51.100.1/32 dev lo")
    hosts[0].namespace.ip("route del 203.0.113.0/24 dev xg0")


def test_explain_agrees_with_the_program_on_a_malformed_tunnel_packet(
    hosts: Pair, two_nodes: tuple[Node, Node]
) -> None:
    host, (node, _) = hosts[0], two_nodes
    inner = Session(
        IPv4Address("10.8.0.12"), 50000, IPv4Address(host.address),
        node.config.dataplane.tunnel_port, "udp",
    )  # fmt: skip
    assert node.explain(frame_of(inner)).ending == "tunnel_malformed"
    agreed(host, node, frame_of(inner))


def test_draining_host_is_seen_as_draining_and_keeps_its_sessions(
    two_nodes: tuple[Node, Node],
) -> None:
    one, two = two_nodes
    one.claim(QUIC4)
    one.drain()
    wait_for_state(two, 1, MemberState.DRAINING)
    wait_for(lambda: two.owner(QUIC4) == 1, "the claim")
    one.undrain()
