# SPDX-License-Identifier: BSD-2-Clause
"""Tests Linux 6.1, the oldest supported kernel.

Its verifier must accept every BPF object. The golden packets must get their verdicts, both on
virtio-net and through BPF_PROG_TEST_RUN.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from pyxdp_gossip import create_datagram_endpoint
from pyxdp_gossip.event_records import unpack_records
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from pyxdp_gossip.session import Service
from tests.bpf_builds import NEWER_BUILDS, ORDERED, WEAK_FOLDER, NewerBuild, substituted
from tests.golden.formats_world import flavoured_world
from tests.golden.world import CLIENTS, PORT, VIPS
from tests.kernel.dataplane_fixture import (
    DEVICE,
    Event,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
)
from tests.kernel.namespaces import Namespace, connect
from tests.kernel.wire import WAIT_S
from tests.kernel.xsk_link import until
from tests.model.formats import FLAVOURS, GUE_IPV4, Flavour
from tests.vm.guest.host_link import Ends, Link, first, linked
from tests.vm.guest61.golden_verdicts import check
from tests.vm.rows import golden_rows, more_rows, rows_of
from tests.vm.verifier import OBJECTS, assert_accepted

NEW = ("delivered_syn", "delivered_udp", "passed_syn", "passed_udp_new", "stray_forwarded")


@pytest.mark.core
def test_guest_runs_linux_6_1() -> None:
    assert os.uname().release.startswith("6.1.")


@pytest.mark.core
@pytest.mark.parametrize("name", OBJECTS)
def test_verifier_accepts_every_program(name: str) -> None:
    assert_accepted(name)


@pytest.fixture
def weakly_ordered_objects() -> Iterator[None]:
    """Makes the loader take the objects that were compiled as for arm64."""
    with substituted({name: WEAK_FOLDER / f"{name}.bpf.o" for name in ORDERED}):
        yield


@pytest.mark.core
@pytest.mark.usefixtures("weakly_ordered_objects")
@pytest.mark.parametrize("name", ORDERED)
def test_verifier_accepts_the_programs_for_weakly_ordered_cpus(name: str) -> None:
    assert_accepted(name)


@pytest.mark.core
@pytest.mark.full
@pytest.mark.needs("debian", "conda")
@pytest.mark.parametrize("newer_build", NEWER_BUILDS, ids=str)
def test_verifier_accepts_the_programs_of_a_newer_clang(newer_build: NewerBuild) -> None:
    with substituted(newer_build.objects):
        for name in newer_build.objects:
            assert_accepted(name)


def test_golden_packets_get_their_verdicts(host_link: Ends) -> None:
    rows = [*golden_rows(), *more_rows()]
    with host_under_test(host_link[0]) as host:
        host.set_flood()
        for alive in (True, False):
            host.set_agent(alive)
            check(host, [row for row in rows if row.agent_alive == alive])


@pytest.mark.usefixtures("weakly_ordered_objects")
def test_programs_for_weakly_ordered_cpus_give_the_golden_verdicts(host_link: Ends) -> None:
    test_golden_packets_get_their_verdicts(host_link)


def name_of(flavour: Flavour) -> str:
    """Returns the pytest id of a flavour."""
    return f"{flavour.name}-IPv{flavour.version}" + ("-checksum" if flavour.checksum else "")


@pytest.mark.parametrize(
    "flavour", [flavour for flavour in FLAVOURS if flavour != GUE_IPV4], ids=name_of
)
def test_golden_packets_get_their_verdicts_in_each_tunnel_format(
    host_link: Ends, flavour: Flavour
) -> None:
    with host_under_test(host_link[0], flavoured_world(flavour)) as host:
        host.set_flood()
        check(host, rows_of(flavour))


def test_sockops_program_reports_open_and_close() -> None:
    """The connection passes through the XDP program on a veth."""
    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        with host_under_test(inside) as host:
            inside.run(host.plane.attachments.attach_sessions)
            assert inside.run(host.plane.attach_packets) == "native"
            events, port = connection_events(host, inside, outside)
    assert [(event.kind.split("_")[0], event.client, event.port) for event in events] == [
        ("OPEN", CLIENTS[4], port),
        ("CLOSE", CLIENTS[4], port),
    ]


def test_existing_connections_are_tracked_only_if_opened_under_sockops() -> None:
    """Linux 6.12 and later track all of them: see tests/kernel/sessions/test_kernel_events.py."""
    service, source = (str(VIPS[4]), PORT), (str(CLIENTS[4]), 0)
    with own_namespaces() as make, ExitStack() as open_sockets:
        inside, outside = make_pair(make, connect)
        with host_under_test(inside) as host:
            listener = open_sockets.enter_context(inside.run(socket.create_server, service))
            ports = []
            for is_attached in (False, True):
                if is_attached:
                    inside.run(host.plane.attachments.attach_sessions)
                client = outside.run(socket.create_connection, service, WAIT_S, source)
                ports.append(open_sockets.enter_context(client).getsockname()[1])
                open_sockets.enter_context(listener.accept()[0])
            found = unpack_records(b"".join(inside.run(host.plane.reports.read_sockets)))
    assert {event.client_port: event.host for event in found} == dict(
        zip(ports, (1, 0), strict=True)
    )


def test_resets_are_counted() -> None:
    """Linux 6.1 counts them with another tracepoint than later kernels do."""
    service = Service(VIPS[4], PORT, "tcp")
    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        with host_under_test(inside) as host:
            inside.run(host.plane.attachments.attach_sessions)
            assert host.plane.attachments.uncounted_resets == ""
            with outside.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
                # A client's attempt at QUIC must not count as a reset.
                datagrams.sendto(bytes(1200), (str(VIPS[4]), PORT))
            with pytest.raises(ConnectionRefusedError):
                outside.run(socket.create_connection, (str(VIPS[4]), PORT), WAIT_S)
            assert host.plane.reports.outcomes()[service].vip_resets == 1


def connection_events(
    host: HostUnderTest, inside: Namespace, outside: Namespace
) -> tuple[list[Event], int]:
    """Opens and closes a connection, and returns its socket events and its client port."""
    service = str(VIPS[4]), PORT
    source = str(CLIENTS[4]), 0
    events: list[Event] = []

    def has_both_events() -> bool:
        events.extend(host.socket_events())
        return len(events) >= 2

    with inside.run(socket.create_server, service) as listener:
        listener.settimeout(WAIT_S)
        with outside.run(lambda: socket.create_connection(service, WAIT_S, source)):
            accepted, (_, port) = listener.accept()
            accepted.close()
        until(has_both_events)
    return events, port


@pytest.mark.core
def test_dispatcher_of_this_machines_libxdp_forwards_strays(host_link: Ends) -> None:
    inside, _ = host_link
    with linked(host_link, "xdp", run_priority=50) as link:
        index = inside.run(netlink.link, DEVICE).index
        assert inside.run(links.attached_names, index) == "xg_entry"
        link.check(first("stray_forwarded"))
    assert inside.run(links.attached_mode, index) is None


@pytest.fixture(
    scope="module", params=["xdp", "copy", pytest.param("stand-by", marks=pytest.mark.core)]
)
def link(host_link: Ends, request: pytest.FixtureRequest) -> Iterator[Link]:
    """Yields the data path on virtio-net, forwarding in the XDP program or in the AF_XDP loop."""
    with linked(host_link, request.param) as made:
        assert made.host.plane.mode == "native"
        yield made


def test_golden_packets_get_their_verdicts_over_the_wire(link: Link) -> None:
    rows = [row for row in golden_rows() if row.agent_alive and row.ending in NEW]
    for row in rows:
        link.check(row)
    assert {row.ending for row in rows} >= {"stray_forwarded", "delivered_syn", "delivered_udp"}


@pytest.mark.core
def test_transport_gets_leases_without_tcx_but_not_beside_a_stripped_vlan() -> None:
    class Echo(asyncio.DatagramProtocol):
        def datagram_received(self, data, addr):
            self.transport.sendto(data, addr)

    async def through_stack(client: socket.socket) -> list[int]:
        transport, echo = await create_datagram_endpoint(Echo, ("10.9.0.7", 7))
        echo.transport = transport
        for _ in range(30):
            client.sendto(b"?", ("10.9.0.7", 7))
            reply = asyncio.get_running_loop().sock_recv(client, 9)
            assert await asyncio.wait_for(reply, WAIT_S) == b"?"
        transport.close()
        counts = Path("/proc/thread-self/net/snmp").read_text().split("Udp:")[2].split()
        return [int(counts[0]), int(counts[3])]

    with own_namespaces() as make:
        server, far = make("server"), make("client")
        connect(server, "eth0", far, "eth0")
        server.ip("addr add 10.9.0.7/24 dev eth0")
        far.ip("addr add 10.9.0.1/24 dev eth0")
        with far.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.setblocking(False)
            assert max(server.run(asyncio.run, through_stack(client))) < 30
            server.ip("link add link eth0 name vlan7 type vlan id 7")
            with pytest.warns(RuntimeWarning, match="rxvlan off"):
                server.run(asyncio.run, through_stack(client))
