# SPDX-License-Identifier: BSD-2-Clause
"""Tests sessions of a proxy behind a DNAT rule, such as a container's published port."""

from __future__ import annotations

import socket
import struct
import termios
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from fcntl import ioctl
from ipaddress import ip_address

import pytest

from pyxdp_gossip._native import LINGER
from pyxdp_gossip.agent.sessions.nat import NatSessions
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.linux.netlink import conntrack, has_dnat_rules
from pyxdp_gossip.linux.netlink.conntrack import ConntrackListener, tracked_connections
from pyxdp_gossip.linux.netlink.nat_rules import may_have_kube_proxy
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from tests.golden.world import CLIENTS, OWN_HOST, PEER, PORT, VIPS
from tests.kernel.dataplane_fixture import (
    TCP_SLOTS,
    Event,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
    unpacked,
)
from tests.kernel.live_connection import WAIT_TIMEOUT_S, numbers, segment
from tests.kernel.namespaces import Namespace, connect
from tests.kernel.peer_messages import socket_query
from tests.kernel.sessions.conntrack_table import flush_conntrack
from tests.model.data_path import Entry
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

CONTAINER = "172.17.0.2"
RULES = (
    "add table ip published",
    "add chain ip published pre { type nat hook prerouting priority dstnat ; }",
    f"add rule ip published pre ip daddr {VIPS[4]} tcp dport {PORT} dnat to {CONTAINER}:{PORT}",
)
ANSWER = b"from a container"
LONG_ANSWER = bytes(4 << 20)  # After this reply, the client's window is far above 64 KiB.


def serve(listener: socket.socket) -> None:
    """Sends one reply to each request, until the listener is closed."""
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection, suppress(ConnectionResetError):
            while request := connection.recv(100):
                connection.sendall(ANSWER if request == b"?" else LONG_ANSWER)


@pytest.fixture
def published() -> Iterator[tuple[HostUnderTest, Namespace]]:
    """Yields a host that runs a container, and the client's namespace."""
    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        container = make("c")
        connect(inside, "br0", container, "eth0")
        for namespace, device in ((inside, "br0"), (container, "eth0")):
            namespace.exec(f"ethtool -K {device} tx off rx off tso off gso off gro off")
        inside.ip("addr add 172.17.0.1/16 dev br0")
        container.ip(f"addr add {CONTAINER}/16 dev eth0")
        container.ip("route add default via 172.17.0.1")
        inside.exec("sysctl -qw net.ipv4.ip_forward=1")
        for rule in RULES:
            inside.exec(f"nft {rule}")
        listener = container.run(socket.create_server, (CONTAINER, PORT))
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        with closing(listener), host_under_test(inside, plane="xdp") as host:
            inside.run(host.plane.attach_packets)
            yield host, outside


def test_conntrack_entry_copied_from_another_host_is_not_a_session(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    """Conntrackd copies entries of connections that this host's container does not have."""
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        end, port = numbers(connection), connection.getsockname()[1]
        last = segment(4, port, "A", end.write_seq, end.rcv_nxt)
        host.put(CLIENTS[4], port, TCP_SLOTS[4], Entry(PEER))
        assert host.run(last).ending == "passed_stale_entry"  # This host accepted the SYN.
        # The fixture clears the accepted SYN after each run. That leaves only the conntrack entry,
        # as if it had been copied.
        assert host.run(last).ending == "stray_forwarded"
        host.remove(CLIENTS[4], port, TCP_SLOTS[4])
        assert host.run(last).ending == "passed_known"  # No table entry contradicts conntrack.


def send_request(connection: socket.socket) -> bytes:
    connection.sendall(b"?")
    return connection.recv(100)


@pytest.mark.parametrize("layout", ["usual", "unusual"])
def test_close_of_a_nat_connection_is_reported(
    published: tuple[HostUnderTest, Namespace], monkeypatch: pytest.MonkeyPatch, layout: str
) -> None:
    """Covers the event layout of this kernel, and the general parser for other layouts."""
    if layout == "usual":  # Only the general parser calls this function.
        monkeypatch.setattr(conntrack, "nested", lambda _: {})
    else:
        monkeypatch.setattr(conntrack, "IPV4_TUPLE_HEADERS", ())
    host, outside = published
    with closing(host.namespace.run(ConntrackListener, {(VIPS[4], PORT): 3})) as ends:
        ends.listen()
        with outside.run(
            socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S
        ) as connection:
            port = connection.getsockname()[1]
            assert send_request(connection) == ANSWER
            assert ends.read(7) == b""
            opened = unpacked(host.namespace.run(lambda: b"".join(ends.dump(7))))
            assert opened == [Event("OPEN", 4, 3, CLIENTS[4], port, 0, 0, 0)]
        closed = unpacked(wait_for(lambda: ends.read(7), "TIME_WAIT"))
        assert closed == [Event("CLOSE_LINGER", 4, 3, CLIENTS[4], port, 0, 0, 0)]
        assert host.namespace.run(lambda: b"".join(ends.dump(7))) == b""
        with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as other:
            port = other.getsockname()[1]
            assert send_request(other) == ANSWER
            host.namespace.run(flush_conntrack)  # This also destroys the entry in TIME_WAIT.
            assert unpacked(ends.read(7)) == [Event("CLOSE", 4, 3, CLIENTS[4], port, 0, 0, 0)]


def test_nat_connection_that_reuses_a_lingering_port_is_claimed(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    host, outside = published
    port = 20_000
    host.put(CLIENTS[4], port, TCP_SLOTS[4], Entry(OWN_HOST, LINGER))
    address, source = (str(VIPS[4]), PORT), (str(CLIENTS[4]), port)
    with outside.run(socket.create_connection, address, WAIT_TIMEOUT_S, source) as connection:
        assert send_request(connection) == ANSWER
        assert ("CLAIM", port) in [(event.kind, event.port) for event in host.packet_events()]


def test_close_of_a_nat_connection_without_events_is_found_by_polling(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    """The kernel sends events only for connections that begin while there is a subscriber.

    A subscriber in any namespace counts, so the test turns the events off. See
    nf_ct_ecache_ext_add() in net/netfilter/nf_conntrack_ecache.c.
    """
    host, outside = published
    host.namespace.exec("sysctl -qw net.netfilter.nf_conntrack_events=0")
    services = {(VIPS[4], PORT): TCP_SLOTS[4]}
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        port = connection.getsockname()[1]
        claim = host.plane.packet_events.read(1)
        with closing(host.namespace.run(NatSessions, services)) as sessions:
            sessions.add(claim)
            assert host.namespace.run(sessions.poll, 7) == b""
            host.namespace.run(flush_conntrack)
            assert sessions.read(7) == b""
            (end,) = unpacked(host.namespace.run(sessions.poll, 7))
            assert (end.kind, end.client, end.port) == ("CLOSE", CLIENTS[4], port)
            assert host.namespace.run(sessions.poll, 7) == b""


def test_session_whose_backend_is_gone_takes_no_strays_but_still_gets_the_routers_packets(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    host, outside = published
    gone, orphans = ip_address(CONTAINER), []
    with (
        outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection,
        closing(host.namespace.run(NatSessions, {(VIPS[4], PORT): TCP_SLOTS[4]})) as sessions,
    ):
        assert send_request(connection) == ANSWER
        end, port = numbers(connection), connection.getsockname()[1]
        last = segment(4, port, "A", end.write_seq, end.rcv_nxt)

        def open_ports() -> list[int]:
            records = host.namespace.run(lambda: b"".join(sessions.read_all(7, orphans.append)))
            return [event.port for event in unpacked(records)]

        host.plane.maps.set_gone_backends([gone + 1])
        assert (host.view(last), open_ports(), orphans) == (KernelView.FULL, [port], [])
        host.plane.maps.set_gone_backends([gone])
        sessions.gone = frozenset({gone.packed})
        assert (host.view(last), open_ports(), sessions.sessions()) == (KernelView.ABSENT, [], [])
        assert [event.port for event in unpacked(b"".join(orphans))] == [port]
        assert send_request(connection) == ANSWER
        host.plane.maps.set_gone_backends([])
        end = numbers(connection)
        assert host.view(segment(4, port, "A", end.write_seq, end.rcv_nxt)) is KernelView.FULL


def end_connection(connection: socket.socket, ending: str) -> Callable[..., bytes]:
    """Ends a connection, and returns a function that builds segments relative to its numbers."""
    last, port = numbers(connection), connection.getsockname()[1]
    if ending == "reset":
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    else:
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(1) == b""
    connection.close()
    return lambda ahead=0: segment(4, port, "A", last.write_seq + ahead, last.rcv_nxt + ahead)


@pytest.mark.parametrize("is_picked_up", [False, True], ids=["handshake", "picked up"])
@pytest.mark.parametrize("ending", ["reset", "FIN"])
def test_closed_conntrack_entry_takes_no_segment_of_the_ports_next_connection(
    published: tuple[HostUnderTest, Namespace], ending: str, is_picked_up: bool
) -> None:
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        if is_picked_up:
            host.namespace.run(flush_conntrack)
            assert send_request(connection) == ANSWER
        port = connection.getsockname()[1]
        late = end_connection(connection, ending)
    assert host.view(late()) is KernelView.TRANSIENT
    host.put(CLIENTS[4], port, TCP_SLOTS[4], Entry(PEER))
    assert host.run(late(1 << 30)).ending == "stray_forwarded"
    assert host.view(late(1 << 30)) in (KernelView.ABSENT, KernelView.UNCONFIRMED)


@pytest.mark.parametrize("ending", ["reset", "FIN"])
def test_closed_session_whose_backend_is_gone_takes_no_strays(
    published: tuple[HostUnderTest, Namespace], ending: str
) -> None:
    """The client may have missed the backend's last segment, and would wait for its timeout."""
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        late = end_connection(connection, ending)
    assert host.view(late()) is KernelView.TRANSIENT
    host.plane.maps.set_gone_backends([ip_address(CONTAINER)])
    assert host.view(late()) is KernelView.ABSENT


@pytest.mark.parametrize(
    ("table", "chain", "found"),
    [("kube-proxy", "services", True), ("nat", "KUBE-SERVICES", True), ("nat", "CILIUM", False)],
)
def test_kube_proxy_is_recognised_by_its_table_or_chain(
    netns: Callable[[str], Namespace], table: str, chain: str, found: bool
) -> None:
    host = netns("r")
    host.exec(f"nft add table ip {table}")
    host.exec(f"nft add chain ip {table} {chain}")
    assert host.run(may_have_kube_proxy) is found


def test_conntrack_listener_reads_nothing_without_netfilter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conntrack, "NETLINK_NETFILTER", 29)  # No netlink family has this number.
    with closing(ConntrackListener({})) as ends:
        ends.listen()
        assert ends.read(7) == b""


@pytest.mark.parametrize(
    ("rules", "found"),
    [
        ((), False),
        (("add table ip p", "add chain ip p a { type nat hook prerouting priority 0 ; }"), False),
        (("add table ip p", "add chain ip p a { type nat hook postrouting priority 0 ; }",
          "add rule ip p a masquerade"), False),
        (("add table ip p", "add chain ip p a { type filter hook prerouting priority 0 ; }",
          "add rule ip p a accept"), False),
        (RULES, True),
        (("add table inet p", "add chain inet p a { type nat hook prerouting priority 0 ; }",
          "add rule inet p a tcp dport 80 redirect to :8080"), True),
    ],
)  # fmt: skip
def test_has_dnat_rules_finds_only_nat_rules_in_prerouting(
    netns: Callable[[str], Namespace], rules: tuple[str, ...], found: bool
) -> None:
    host = netns("r")
    for rule in rules:
        host.exec(f"nft {rule}")
    assert host.run(has_dnat_rules) is found


def test_conntrack_lookup_is_skipped_only_while_the_agent_is_alive(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        assert host.namespace.run(tracked_connections) >= 1
        assert outside.run(tracked_connections) == 0
        end, port = numbers(connection), connection.getsockname()[1]
        last = segment(4, port, "A", end.write_seq, end.rcv_nxt)
        # The value is wrong on purpose, so that the result shows whether the lookup was skipped.
        host.plane.program_config.set_tracked(False)
        for is_alive, view in ((False, KernelView.FULL), (True, KernelView.TRANSIENT)):
            host.set_agent(is_alive)
            assert host.namespace.run(host.plane.queries.kernel_view, last) is view


def test_nat_connection_survives_a_conntrack_flush(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    """Conntrack drops an entry after an idle timeout, or when someone runs `conntrack -F`.

    The connection's next segment is then translated again.
    """
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        for _ in range(3):
            assert send_request(connection) == ANSWER
            host.namespace.run(flush_conntrack)
        end, port = numbers(connection), connection.getsockname()[1]
        last = segment(4, port, "A", end.write_seq, end.rcv_nxt)

        def is_transient_after_flush() -> bool:
            host.namespace.run(flush_conntrack)
            return host.namespace.run(host.plane.queries.kernel_view, last) is KernelView.TRANSIENT

        # A delayed ACK may create the entry again between the flush and the lookup.
        wait_for(is_transient_after_flush, "a session without a conntrack entry")
        assert send_request(connection) == ANSWER
        assert host.plane.reports.statistics().miss_flooded == 0


def test_connections_to_a_published_port_work_and_are_claimed(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    host, outside = published
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER
        port = connection.getsockname()[1]
        claims = [event for event in host.packet_events() if event.kind == "CLAIM"]
        assert {(event.client, event.port) for event in claims} == {(CLIENTS[4], port)}
        assert host.plane.reports.statistics().miss_flooded == 0
    with outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as connection:
        assert send_request(connection) == ANSWER


def unacknowledged(connection: socket.socket) -> int:
    """Returns the number of the client's bytes that the proxy has not acknowledged."""
    return int.from_bytes(ioctl(connection, termios.TIOCOUTQ, bytes(4)), "little")


def test_query_shows_whether_a_nat_proxy_received_retransmitted_data(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    host, outside = published

    def view(connection: socket.socket, back: int) -> KernelView:
        end, port = numbers(connection), connection.getsockname()[1]
        return socket_query(host, segment(4, port, "PA", end.write_seq - back, end.rcv_nxt), 4)

    vip = (str(VIPS[4]), PORT)
    with outside.run(socket.create_connection, vip, WAIT_TIMEOUT_S) as served:
        assert send_request(served) == ANSWER
        assert view(served, 1) is KernelView.FULL
        assert view(served, 0) is KernelView.UNCONFIRMED
        with outside.run(socket.create_connection, vip, WAIT_TIMEOUT_S) as unread:
            unread.setblocking(False)

            def is_full() -> bool:
                with suppress(BlockingIOError):
                    unread.send(bytes(1 << 20))
                missing = unacknowledged(unread)
                found = view(unread, missing)
                return found is KernelView.FULL and unacknowledged(unread) == missing

            wait_for(is_full, "a closed window")


def test_nat_proxy_may_be_far_ahead_of_its_clients_ack(
    published: tuple[HostUnderTest, Namespace],
) -> None:
    """The proxy may be a whole client window ahead, as on any fast or long path."""
    host, outside = published
    vip = (str(VIPS[4]), PORT)
    with outside.run(socket.create_connection, vip, WAIT_TIMEOUT_S) as client:
        set_buffers(client, receive=len(LONG_ANSWER))
        client.sendall(b"all of it")
        with client.makefile("rb") as answer:
            assert len(answer.read(len(LONG_ANSWER))) == len(LONG_ANSWER)
        end, port = numbers(client), client.getsockname()[1]
        for behind, view in ((100_000, KernelView.FULL), (1 << 30, KernelView.UNCONFIRMED)):
            frame = segment(4, port, "A", end.write_seq, end.rcv_nxt - behind)
            assert socket_query(host, frame, 4) is view
