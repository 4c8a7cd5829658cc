# SPDX-License-Identifier: BSD-2-Clause
"""Tests `create_datagram_endpoint` on asyncio's loop and on uvloop."""

import asyncio
import errno
import socket
import threading
import time
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp import borrower
from pyxdp_gossip.afxdp.udp import endpoint
from pyxdp_gossip.afxdp.udp.transport import BUFFER_MARGIN
from tests.kernel.afxdp import udp_link as net
from tests.kernel.xsk_link import FAR, make_pair
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PORT = 7
SO_RCVBUFFORCE = 33
LOCAL = net.SERVER[4], PORT


class Recorder(asyncio.DatagramProtocol):
    def __init__(self):
        self.calls = []

    def connection_made(self, transport):
        self.transport = transport
        self.calls.append("made")

    def datagram_received(self, data, addr):
        self.calls.append((data, addr))

    def error_received(self, exc):
        self.calls.append(exc.errno)

    def pause_writing(self):
        self.calls.append("pause")

    def resume_writing(self):
        self.calls.append("resume")

    def connection_lost(self, exc):
        self.calls.append("lost")


class Echo(Recorder):
    def datagram_received(self, data, addr):
        super().datagram_received(data, addr)
        self.transport.sendto(data, addr)


async def until(condition):
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while not condition():
            await asyncio.sleep(0.001)


@pytest.fixture
def link(netns):
    with net.linked(netns) as made:
        yield made


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(link, request):
    return lambda main: link.server.run(request.param, main())


@pytest.fixture(params=["control", "AF_XDP"])
def create(request):
    def control(*arguments, **options):
        return asyncio.get_running_loop().create_datagram_endpoint(*arguments, **options)

    return control if request.param == "control" else xg.create_datagram_endpoint


def numbered(count):
    return [bytes(net.request(net.REMOTE[4], PORT, n.to_bytes(2))) for n in range(count)]


async def earn_lease(link, protocol):
    for frame in numbered(3):
        protocol.calls.clear()
        link.send(frame)
        await until(lambda: protocol.calls)
    protocol.calls.clear()


def is_attached(link):
    return "xdp" in link.server.ip(f"link show {FAR}")


@pytest.mark.parametrize(
    ("host", "version"),
    [(net.SERVER[4], 4), ("0.0.0.0", 4), (net.SERVER[6], 6), ("::", 6), ("::", 4)],
)
def test_protocol_gets_the_calls_and_addresses_of_the_loops_own_transport(link, run, host, version):
    async def serve(create):
        transport, protocol = await create(Echo, local_addr=(host, PORT))
        facts = [transport.get_extra_info(name) for name in ("sockname", "peername", "unknown")]
        facts += transport.get_extra_info("socket").family, transport.get_protocol() is protocol
        begin = time.monotonic()
        for number in range(20):
            link.send(net.request(net.REMOTE[version], PORT, bytes([number])))
            await until(lambda due=number + 2: len(protocol.calls) == due)
        # The control runs first, and all its 20 datagrams take the stack.
        assert 20 <= link.through_stack()[0] <= 20 + net.samples_max(begin)
        transport.close()
        assert transport.is_closing()
        await until(lambda: "lost" in protocol.calls)
        return facts, protocol.calls, [frame[:12] + frame[-1:] for frame in link.sent_by_server()]

    async def main():
        expected = await serve(asyncio.get_running_loop().create_datagram_endpoint)
        assert await serve(xg.create_datagram_endpoint) == expected

    run(main)
    assert not is_attached(link)


def test_later_replies_wait_for_the_end_of_the_iteration_and_stay_in_order(link, run):
    async def main():
        transport, _ = await xg.create_datagram_endpoint(Recorder, LOCAL)
        assert isinstance(transport, asyncio.DatagramTransport)
        client = net.REMOTE[4], 9
        for number in range(200):
            # The long datagrams need fragments, so they take the stack.
            transport.sendto(bytes([number]) * (2000 if number % 50 == 25 else 1), client)
        at_once = link.sent_by_server()
        await asyncio.sleep(0)
        later = link.sent_by_server()
        transport.abort()
        return at_once, later

    at_once, later = run(main)
    assert later
    assert list(dict.fromkeys(frame[-1] for frame in at_once + later)) == list(range(200))


def test_close_sends_the_queued_datagrams_and_ends_a_burst(link, run):
    class Closing(Echo):
        def datagram_received(self, data, addr):
            super().datagram_received(data, addr)
            if data == b"\x0a":
                self.transport.close()

    async def main():
        _, protocol = await xg.create_datagram_endpoint(Closing, LOCAL)
        link.send(*(net.request(net.REMOTE[4], PORT, bytes([n])) for n in range(20)))
        await until(lambda: "lost" in protocol.calls)
        return protocol.calls

    assert len(run(main)) == 1 + 11 + 1
    assert [frame[42] for frame in link.sent_by_server()] == list(range(11))


def test_close_with_an_empty_buffer_waits_for_a_stalled_tx_ring(link, run):
    """The TX ring of an interface that is down stalls (xsk_check_common() in net/xdp/xsk.c).

    The loop does not run until the interface is up again, so the transport uses up no retry.
    """
    sent = []

    def bypasses_the_stack(transport):
        before = link.through_stack()[1]
        sent.append(len(sent).to_bytes(2))
        transport.sendto(sent[-1], (net.NEIGHBOUR[4], 9))
        return link.through_stack()[1] == before

    async def main():
        transport, protocol = await xg.create_datagram_endpoint(Recorder, LOCAL)
        wait_for(lambda: bypasses_the_stack(transport), "a datagram on the TX ring")
        link.server.ip(f"link set {FAR} down")
        assert transport.get_write_buffer_size() == 0
        transport.close()
        link.server.ip(f"link set {FAR} up")
        link.server.ip(f"neigh replace {net.NEIGHBOUR[4]} lladdr {net.NEIGHBOUR_MAC} dev {FAR}")
        await until(lambda: "lost" in protocol.calls)

    run(main)
    assert [frame[42:44] for frame in link.sent_by_server()] == sent


def test_exception_of_the_protocol_loses_no_other_datagram(link, run):
    class Faulty(Echo):
        def datagram_received(self, data, addr):
            super().datagram_received(bytes([10 // data[0]]), addr)

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        transport, protocol = await xg.create_datagram_endpoint(Faulty, LOCAL)
        link.send(*(net.request(net.REMOTE[4], PORT, bytes([n])) for n in (1, 0, 2)))
        await until(lambda: len(protocol.calls) == 3)
        transport.close()

    errors = []
    run(main)
    assert [type(error["exception"]) for error in errors] == [ZeroDivisionError]
    assert [frame[42] for frame in link.sent_by_server()] == [10, 5]


def test_failed_send_is_reported_to_the_protocol(run):
    async def main():
        transport, protocol = await xg.create_datagram_endpoint(Recorder, LOCAL)
        for _ in range(8):
            transport.sendto(b"?", (net.UNROUTABLE[4], 9))
        transport.sendto(bytes(70_000), (net.REMOTE[4], 9))
        await until(lambda: len(protocol.calls) == 10)
        transport.close()
        return protocol.calls[1:]

    assert run(main) == [errno.EHOSTUNREACH] * 8 + [errno.EMSGSIZE]


def test_full_send_buffer_pauses_the_protocol_and_memory_stays_bounded(link, run):
    async def main():
        transport, protocol = await xg.create_datagram_endpoint(Recorder, LOCAL)
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
        transport.set_write_buffer_limits(high=10_000)
        for _ in range(3000):  # The kernel holds the datagrams until the neighbour is resolved.
            transport.sendto(bytes(1000), ("10.9.0.99", 9))
        assert BUFFER_MARGIN < transport.get_write_buffer_size() < BUFFER_MARGIN + 12_000
        assert protocol.calls[:3] == ["made", "pause", errno.ENOBUFS]
        link.server.ip(f"neigh replace 10.9.0.99 lladdr {net.NEIGHBOUR_MAC} dev {FAR}")
        await until(lambda: "resume" in protocol.calls and not transport.get_write_buffer_size())
        transport.close()
        return protocol.calls.count(errno.ENOBUFS)

    assert run(main) + len(link.sent_by_server()) == 3000


def test_replaced_method_of_the_loop_gives_af_xdp_only_to_servers(link, run):
    async def main():
        loop = asyncio.get_running_loop()
        loop.create_datagram_endpoint = xg.create_datagram_endpoint
        local, server = await loop.create_datagram_endpoint(Echo, local_addr=("127.0.0.1", PORT))
        client, _ = await loop.create_datagram_endpoint(Recorder, remote_addr=("127.0.0.1", PORT))
        any_port, _ = await loop.create_datagram_endpoint(Recorder, local_addr=("::", 0))
        client.sendto(b"local")
        await until(lambda: len(server.calls) == 2)
        assert not is_attached(link)
        bound = socket.socket(type=socket.SOCK_DGRAM)
        bound.bind(LOCAL)
        public, _ = await loop.create_datagram_endpoint(Recorder, sock=bound)
        assert is_attached(link)
        for opened in (local, client, any_port, public):
            opened.close()

    run(main)


def test_failed_or_cancelled_opening_leaves_nothing_behind(link, run, monkeypatch):
    has_begun, is_cancelled, open_port = threading.Event(), threading.Event(), endpoint._open

    def open_late(*arguments):
        has_begun.set()
        port = open_port(*arguments)
        is_cancelled.wait(WAIT_TIMEOUT_S)
        return port

    def is_opening():
        return any(thread.name == "xg-open" for thread in threading.enumerate())

    async def main():
        with pytest.raises(xg.HostError, match="no interface 'typo0'"):
            await xg.create_datagram_endpoint(Recorder, LOCAL, interface="typo0")
        await asyncio.sleep(0.01)
        with pytest.raises(ZeroDivisionError):
            await xg.create_datagram_endpoint(lambda: 1 // 0, LOCAL)
        await asyncio.sleep(0.01)
        monkeypatch.setattr(endpoint, "_open", open_late)
        opening = asyncio.create_task(xg.create_datagram_endpoint(Recorder, LOCAL))
        await until(has_begun.is_set)
        assert opening.cancel()
        await asyncio.wait([opening])
        is_cancelled.set()
        await until(lambda: not is_opening())
        await until(lambda: not is_attached(link))
        transport, _ = await xg.create_datagram_endpoint(Recorder, LOCAL)
        with pytest.raises(OSError, match=r"in use|could not bind"):
            await xg.create_datagram_endpoint(Recorder, LOCAL)
        transport.close()

    run(main)


def test_two_endpoints_and_a_socket_share_an_interface(link, run):
    async def main():
        first, one = await xg.create_datagram_endpoint(Echo, LOCAL)
        second, two = await xg.create_datagram_endpoint(Echo, ("::", 853))
        async with xg.UdpSocket.open(FAR, 53) as third:
            begin = time.monotonic()
            for count in range(2, 12):
                link.send(*(net.request(net.REMOTE[4], port, b"?") for port in (PORT, 853, 53)))
                (await anext(third.datagrams(WAIT_TIMEOUT_S))).reply(b"!")
                await until(lambda due=count: len(one.calls) == len(two.calls) == due)
            assert 2 * 2 <= link.through_stack()[0] <= 2 * net.samples_max(begin)
        first.close()
        second.close()

    run(main)
    ports = sorted(Ether(frame).sport for frame in link.sent_by_server())
    assert ports == [PORT] * 10 + [53] * 10 + [853] * 10
    assert not is_attached(link)


def test_datagrams_that_wait_on_a_given_socket_are_delivered(link, run):
    async def main():
        bound = socket.socket(type=socket.SOCK_DGRAM)
        bound.bind(LOCAL)
        link.send(*(net.request(net.REMOTE[4], PORT, bytes([n])) for n in range(5)))
        transport, protocol = await xg.create_datagram_endpoint(Recorder, sock=bound)
        await until(lambda: len(protocol.calls) == 6)
        transport.close()
        return sorted(data[0] for data, _ in protocol.calls[1:])

    assert run(main) == list(range(5))


def test_endpoint_is_an_ordinary_one_where_af_xdp_cannot_be_right(link, run):
    async def serve(match, **options):
        with pytest.warns(RuntimeWarning, match=match):
            transport, protocol = await xg.create_datagram_endpoint(
                Recorder, ("0.0.0.0", PORT), **options
            )
        link.send(net.request(net.NEIGHBOUR[4], PORT, b"?"))
        await until(lambda: len(protocol.calls) == 2)
        assert not is_attached(link)
        transport.close()
        await until(lambda: "lost" in protocol.calls)

    async def main():
        link.server.ip("xfrm policy add src 192.0.2.0/24 dir in tmpl proto esp")
        await serve("IPsec")
        link.server.ip("xfrm policy flush")
        link.server.ip("link add br0 up type bridge")
        await serve("generic XDP", interface="br0")
        link.server.ip("route del default")
        await serve("pass interface=")

    run(main)


def test_protocol_may_close_on_an_error_of_a_removed_interface(link, run):
    class Closing(Recorder):
        def error_received(self, exc):
            super().error_received(exc)
            self.transport.close()

    async def main():
        transport, protocol = await xg.create_datagram_endpoint(Closing, LOCAL)
        for _ in range(8):
            transport.sendto(b"queued", (net.NEIGHBOUR[4], 9))
        link.server.ip(f"link del {FAR}")
        await asyncio.sleep(0)
        transport.sendto(b"lost", (net.NEIGHBOUR[4], 9))
        await until(lambda: "lost" in protocol.calls)
        return protocol.calls

    assert run(main) == ["made", errno.ENETUNREACH, "lost"]


def test_endpoint_on_a_busy_queue_is_an_ordinary_one_unless_a_mode_is_given(link, run):
    async def main():
        with xg.XskSocket.open(FAR, udp=53):
            with pytest.warns(RuntimeWarning, match="only an ordinary socket") as caught:
                transport, protocol = await xg.create_datagram_endpoint(Recorder, LOCAL, queues=[0])
            assert len(caught) == 1
            link.send(net.request(net.REMOTE[4], PORT, b"?"))
            await until(lambda: len(protocol.calls) == 2)
            transport.close()
            with pytest.raises(xg.HostError, match="cannot use AF_XDP"):
                await xg.create_datagram_endpoint(Recorder, ("::", 9), mode="copy")

    run(main)


def test_named_tuple_is_an_address_for_af_xdp(link, run):
    async def main():
        transport, _ = await xg.create_datagram_endpoint(Recorder, LOCAL)
        client = namedtuple("Address", "host port")(net.REMOTE[4], 9)
        for _ in range(100):
            transport.sendto(b"?", client)
        transport.close()

    run(main)
    assert link.through_stack()[1] < len(link.sent_by_server()) == 100


def test_forwarder_takes_no_more_requests_than_it_can_read_answers(link, run, create):
    class Front(Recorder):
        def datagram_received(self, data, addr):
            backend.send(data)  # The backend answers at once.
            self.calls.append(data)

    async def main():
        back, answers = await create(Recorder, ("127.0.0.1", 0))
        backend.connect(back.get_extra_info("sockname"))
        front, requests = await create(Front, LOCAL)
        front.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 8 << 20)
        link.send(*numbered(600))
        await until(lambda: len(requests.calls) == 1 + 600)
        for _ in range(600):
            await asyncio.sleep(0)
        front.close()
        back.close()
        return len(answers.calls) - 1

    with link.server.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as backend:
        assert run(main) == 600


class Slow(Recorder):
    def datagram_received(self, data, addr):
        time.sleep(0.002)
        super().datagram_received(data, addr)


def test_slow_protocol_gives_the_loop_back_after_each_datagram(link, run):
    async def main():
        transport, protocol = await xg.create_datagram_endpoint(Slow, LOCAL)
        await earn_lease(link, protocol)
        link.send(*numbered(20))
        counts = {0}
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while 20 not in counts:
                await asyncio.sleep(0)
                counts.add(len(protocol.calls))
        transport.close()
        return counts

    assert run(main) == set(range(21))


@pytest.mark.filterwarnings("ignore:.*read this port too slowly")
def test_queue_of_an_overloaded_server_stays_as_short_as_its_buffer(link, run, create):
    """Two requests arrive for each that is served. The buffer holds 40 to 50."""
    frames, waits = numbered(700), []

    class Overloaded(Slow):
        is_loaded = False

        def datagram_received(self, data, addr):
            super().datagram_received(data, addr)
            if self.is_loaded:
                waits.append(len(waits) - int.from_bytes(data) // 2)
                link.send(*frames[2 * len(waits) :][:2])

    async def main():
        transport, protocol = await create(Overloaded, LOCAL)
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_000)
        await earn_lease(link, protocol)
        protocol.is_loaded = True
        link.send(*frames[:2])
        await until(lambda: len(waits) >= 350)
        transport.close()

    run(main)
    assert max(waits) <= 2 * 50


def test_reply_from_a_worker_thread_does_not_wait_for_the_loop(link, run, create):
    async def main():
        transport, protocol = await create(Echo, LOCAL)
        await earn_lease(link, protocol)
        link.sent_by_server()
        with ThreadPoolExecutor() as pool:
            for _ in range(10):
                pool.submit(transport.sendto, b"!", (net.REMOTE[4], net.CLIENT_PORT)).result()
        sent = link.sent_by_server()
        transport.close()
        return len(sent)

    assert run(main) == 10


@pytest.mark.parametrize("host", ["0.0.0.0", net.SERVER[4], "::", net.SERVER[6]])
def test_given_socket_is_a_servers_only_if_the_program_chose_its_port(link, run, host):
    async def gets_af_xdp(port, option=(socket.SO_BROADCAST, b"\1\0\0\0"), **options):
        bound = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
        bound.setsockopt(socket.SOL_SOCKET, *option)
        bound.bind((host, port))
        address = bound.getsockname()
        frame = net.request(net.REMOTE[6 if ":" in host else 4], address[1], b"?")
        link.send(frame)
        net.wait_for_softirqs()
        transport, protocol = await xg.create_datagram_endpoint(Recorder, sock=bound, **options)
        assert bound.getsockname() == address
        assert bound.getsockopt(socket.SOL_SOCKET, option[0], 16) == option[1]
        link.send(frame)
        await until(lambda: len(protocol.calls) == 3)
        was_attached = is_attached(link)
        transport.close()
        await until(lambda: "lost" in protocol.calls)
        return was_attached

    async def main():
        assert await gets_af_xdp(51820)  # This port is in the ephemeral range.
        assert await gets_af_xdp(51820, (socket.SO_BINDTODEVICE, FAR.encode() + b"\0"))
        assert not await gets_af_xdp(0)
        assert await gets_af_xdp(0, interface=FAR)

    run(main)


def test_transport_has_the_class_and_the_socket_of_asyncios_own(link, create):
    async def main():
        transport, _ = await create(Recorder, LOCAL)
        facts = isinstance(transport, asyncio.Transport), transport._sock.getsockname()
        transport.close()
        return facts

    assert link.server.run(asyncio.run, main()) == (True, LOCAL)


def test_many_queues_share_their_memory_and_are_free_after_the_close(netns):
    far = make_pair(netns, queues=64).far
    for _ in range(2):
        with far.run(lambda: xg.UdpSocket.open(FAR, PORT, address=net.SERVER[4])) as server:
            assert len(server.sockets) == 64
            assert len(server.sockets.memory) < 64 << 20
        assert "xdp" not in far.ip(f"link show {FAR}")


def test_close_does_not_wait_for_an_agent(netns, monkeypatch):
    monkeypatch.setattr(borrower, "RESTORE_S", 2 * WAIT_TIMEOUT_S)
    monkeypatch.setattr(borrower, "AGENT_WAIT_S", WAIT_TIMEOUT_S)
    far, disown, was_waiting = make_pair(netns).far, borrower.Borrower.disown, []

    def note_and_disown(self):
        was_waiting.append(self._thread.is_alive())
        disown(self)

    monkeypatch.setattr(borrower.Borrower, "disown", note_and_disown)
    with far.run(lambda: xg.UdpSocket.open(FAR, PORT, address=net.SERVER[4])):
        assert "xg-borrower" in [thread.name for thread in threading.enumerate()]
    assert was_waiting == [False]
