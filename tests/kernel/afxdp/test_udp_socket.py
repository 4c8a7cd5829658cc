# SPDX-License-Identifier: BSD-2-Clause
"""Tests `UdpSocket` against the kernel's own UDP sockets, scapy's frames and a real `dig`."""

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
import time
from itertools import islice
from pathlib import Path

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp import udp_socket
from pyxdp_gossip.linux.bpf import links, tcx
from tests.kernel.example_programs import EXAMPLES, running
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.waiting import WAIT_TIMEOUT_S, wait_for

SERVER, CLIENT = {4: "10.9.0.7", 6: "fd09::7"}, {4: "10.9.0.1", 6: "fd09::1"}
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
PORT, QUEUES = 7, 4
ETHER = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:07")
V4, V6 = IP(src=CLIENT[4], dst=SERVER[4]), IPv6(src=CLIENT[6], dst=SERVER[6])
TO_SERVER = UDP(sport=4000, dport=PORT)


@pytest.fixture
def pair(netns):
    made = make_pair(netns, queues=QUEUES)
    for namespace, device, addresses in ((made.near, NEAR, CLIENT), (made.far, FAR, SERVER)):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=0")
        namespace.exec(f"ethtool -K {device} tx off")
        namespace.ip(f"link set {device} arp on")
        namespace.ip(f"addr add {addresses[4]}/24 dev {device}")
        namespace.ip(f"addr add {addresses[6]}/64 dev {device} nodad")
    made.far.ip(f"link set {FAR} address {ETHER.dst}")
    return made


@pytest.fixture
def server(pair):
    with pair.far.run(xg.UdpSocket.open, FAR, PORT) as opened:
        yield opened


def client_of(pair, version=4, to=None):
    made = pair.near.run(socket.socket, FAMILIES[version], socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    made.connect((to or SERVER[version], PORT))
    return made


def receive(server, count=1):
    return list(islice(server.datagrams(WAIT_TIMEOUT_S), count))


@pytest.mark.parametrize("offload", ["on", "off"])
@pytest.mark.parametrize("version", [4, 6])
def test_the_kernel_accepts_replies_of_every_length(pair, server, version, offload):
    pair.near.exec(f"ethtool -K {NEAR} tx {offload} rx off")
    longest = 1500 - (28 if version == 4 else 48)
    with client_of(pair, version) as client:
        for length in (*range(70), longest):
            client.send(request := os.urandom(length))
            (datagram,) = receive(server)
            assert (datagram.payload, datagram.sender) == (request, client.getsockname()[:2])
            assert datagram.destination == (SERVER[version], PORT)
            datagram.reply(bytearray(request[::-1]))
            assert client.recv(2000) == request[::-1]
        datagram.reply(bytes(longest + 1))
        assert client.recv(2000) == bytes(longest + 1)
        with pytest.raises(ValueError, match=f"at most {65507 if version == 4 else 65527}"):
            datagram.reply(bytes(65528))


def test_burst_of_all_queues_is_answered_and_datagrams_may_be_kept(pair):
    clients = [client_of(pair) for _ in range(40)]
    with pair.far.run(lambda: xg.UdpSocket.open(FAR, PORT, frames=128)) as server:
        kept = []
        for _ in range(20):  # These are more datagrams than the sockets have frames.
            for number, client in enumerate(clients):
                client.send(bytes([number]))
            wanted = len(kept) + len(clients)
            while len(kept) < wanted:
                burst = next(server.bursts(WAIT_TIMEOUT_S, size=16))
                assert 1 <= len(burst) <= 16
                kept += burst
        replies = [datagram.payload * 2 if datagram.payload[0] else None for datagram in kept[:40]]
        assert server.reply(kept[:40], replies) == 39
        with pytest.raises(ValueError, match="shorter"):
            server.reply(kept, [])
        assert (server.statistics().lost, server.invalid) == (0, 0)
    assert [client.recv(9) for client in clients[1:]] == [bytes([n, n]) for n in range(1, 40)]
    with pytest.raises(ValueError, match="closed"):
        kept[0].reply(b"late")
    for client in clients:
        client.close()


@pytest.mark.parametrize("in_bursts", [False, True])
def test_other_tasks_run_after_each_slow_step_of_async_for(pair, server, in_bursts):
    async def serve():
        async for _ in server.bursts(0.1, size=2) if in_bursts else server.datagrams(0.1):
            time.sleep(0.002)
            steps.append("server")
            asyncio.get_running_loop().call_soon(steps.append, "other")

    steps = []
    with client_of(pair) as client:
        client.send(b"This one waits for ARP.")
        receive(server)
        for _ in range(40):
            client.send(b"?")
    asyncio.run(serve())
    assert steps[:40] == ["server", "other"] * 20


@pytest.fixture
def backlog(pair, server):
    """Yields a client with a lease, whose 40 requests wait for the server."""
    with client_of(pair) as client:
        for _ in range(3):
            client.send(b"?")
            receive(server)[0].reply(b"!")
            client.recv(9)
        for number in range(40):
            client.send(bytes([number]))
        yield client


def sent_frames(pair):
    """Returns the number of frames that have left the server's end of the link."""
    counters = pair.far.run(Path("/proc/thread-self/net/dev").read_text)
    return int(re.search(f"{FAR}:(.*)", counters)[1].split()[9])


@pytest.fixture
def long_turns(monkeypatch):
    """With this, a handler counts as fast on any machine."""
    monkeypatch.setattr(udp_socket, "TURN_S", WAIT_TIMEOUT_S)


@pytest.mark.usefixtures("long_turns")
@pytest.mark.parametrize("end", ["await", "break", "close", "send_to"])
def test_replies_of_a_fast_handler_leave_together_and_in_order(pair, server, backlog, end):
    async def serve():
        before, stream = sent_frames(pair), server.datagrams()
        async for datagram in stream:
            datagram.reply(datagram.payload)
            if datagram.payload == bytes([19]):
                break
        # The first reply is never held, and the stack sends one more if the lease has just ended.
        assert 1 <= sent_frames(pair) - before < 20
        if end == "await":
            await asyncio.sleep(0)
        elif end == "break":
            del stream  # A loop over `server.datagrams()` has the only reference.
        elif end == "close":
            server.close()
        else:
            server.send_to(b"last", backlog.getsockname())
        assert [backlog.recv(9) for _ in range(20)] == [bytes([number]) for number in range(20)]

    asyncio.run(serve())


@pytest.mark.parametrize("is_slow_before_reply", [True, False])
def test_replies_of_a_slow_handler_leave_at_once(server, backlog, is_slow_before_reply):
    """A handler that works before it replies may also become slow in the middle of a turn."""

    async def serve():
        async for datagram in server.datagrams(0.1):
            if is_slow_before_reply and datagram.payload[0] % 4 < 3:
                continue
            time.sleep(0.002 if is_slow_before_reply else 0)
            datagram.reply(datagram.payload)
            assert backlog.recv(9) == datagram.payload
            time.sleep(0 if is_slow_before_reply else 0.002)
            answered.append(datagram)

    answered = []
    asyncio.run(serve())
    assert len(answered) == (10 if is_slow_before_reply else 40)


def test_bursts_of_a_slow_handler_shrink_under_async_for(pair, server):
    async def serve():
        async for burst in server.bursts(0.1):
            time.sleep(0.001 * len(burst))
            sizes.append(len(burst))

    sizes = []
    with client_of(pair) as client:
        client.send(b"This one waits for ARP.")
        receive(server)
        for _ in range(500):
            client.send(b"?")
    asyncio.run(serve())
    assert sizes[0] > max(sizes[1:]) == 16


def test_datagrams_with_a_wrong_checksum_are_counted(pair, server):
    bad = [
        bytes(ETHER / V4 / TO_SERVER / b"changed")[:-1] + b"!",
        ETHER / IP(src=V4.src, dst=V4.dst, chksum=1) / TO_SERVER,
        ETHER / V6 / UDP(sport=4000, dport=PORT, chksum=0),
    ]
    with pair.near.run(lambda: xg.XskSockets.open(NEAR, udp=4000)) as near:
        near.send([bytes(frame) for frame in (*bad, ETHER / V4 / TO_SERVER / b"good")])
        assert (receive(server)[0].payload, server.invalid) == (b"good", len(bad))


@pytest.mark.parametrize("version", [4, 6])
def test_send_to_reaches_a_host_that_has_never_sent(pair, server, version):
    with client_of(pair, version) as client:
        server.send_to(b"hello", client.getsockname())
        assert client.recv(9) == b"hello"
    with pytest.raises(xg.HostError, match="unreachable"):
        server.send_to(b"hello", ("192.0.2.1" if version == 4 else "2001:db8::1", 9))


@pytest.mark.parametrize("address", ["10.9.0.7", ["10.9.0.0/28", "fd09::/64"]])
def test_the_same_port_of_another_address_stays_with_the_host(pair, address):
    pair.far.ip("addr add 10.9.0.53/32 dev lo")
    with (
        pair.far.run(lambda: xg.UdpSocket.open(FAR, PORT, address=address)) as server,
        pair.far.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as other,
        client_of(pair, to="10.9.0.53") as to_other,
        client_of(pair) as to_server,
    ):
        other.bind(("10.9.0.53", PORT))
        other.settimeout(WAIT_TIMEOUT_S)
        to_other.send(b"other")
        to_server.send(b"server")
        assert (other.recv(9), receive(server)[0].payload) == (b"other", b"server")


@pytest.mark.parametrize(
    "arguments",
    [{"port": 0}, {"address": []}, {"address": "0.0.0.0"}, {"address": "239.0.0.1"},
     {"address": "10.9.0.7/24"}, {"address": 53}, {"queues": []}],
)  # fmt: skip
def test_wrong_arguments_are_refused(pair, arguments):
    with pytest.raises(ValueError):  # noqa: PT011
        pair.far.run(lambda: xg.UdpSocket.open(FAR, **{"port": PORT} | arguments))


WORKER = f"""
import sys, pyxdp_gossip as xg
with xg.UdpSocket.open({FAR!r}, {PORT}, queues=map(int, sys.argv[1])) as server:
    print(flush=True)
    for datagram in server.datagrams():
        datagram.reply(sys.argv[1].encode())
"""


def test_workers_share_a_port_and_the_last_one_detaches_the_filter(pair):
    def spawn(queues):
        command = [sys.executable, "-c", WORKER, queues]
        return pair.far.run(lambda: subprocess.Popen(command, stdout=subprocess.PIPE))

    def answered_by(queues):
        with pair.near.run(lambda: xg.XskSockets.open(NEAR, udp=4000)) as near:
            for queue in queues:
                near[queue].send(bytes(ETHER / V4 / TO_SERVER / b"?"))
            replies = islice(near.packets(WAIT_TIMEOUT_S), len(queues))
            return sorted(bytes(reply[42:44]) for reply in replies)

    with spawn("01") as first, spawn("23") as second:
        try:
            assert first.stdout.readline() == second.stdout.readline() == b"\n"
            assert answered_by(range(QUEUES)) == [b"01", b"01", b"23", b"23"]
            with pytest.raises(xg.HostError, match="its own queues"):
                pair.far.run(lambda: xg.UdpSocket.open(FAR, PORT + 1, queues=[0]))
            first.send_signal(signal.SIGKILL)
            first.wait()
            assert answered_by([2]) == [b"23"]
            # The killed worker's port is not redirected to a successor that serves another.
            with pair.far.run(lambda: xg.UdpSocket.open(FAR, PORT + 1, queues=[0])):
                assert answered_by([0]) == [b"23"]
            assert answered_by([3]) == [b"23"]
        finally:
            first.kill()
            second.kill()
    index = pair.far.run(socket.if_nametoindex, FAR)
    wait_for(lambda: not pair.far.run(links.attached_mode, index), "the detachment")


@pytest.mark.parametrize("may_use_tcx", [True, False])
def test_workers_share_one_tc_program_until_the_last_has_closed(pair, monkeypatch, may_use_tcx):
    def programs():
        chain = pair.far.run(lambda: tcx.programs(socket.if_nametoindex(FAR), "egress")) or []
        return len(chain) + pair.far.exec(f"tc filter show dev {FAR} egress").count("handle")

    if not may_use_tcx:
        monkeypatch.setattr(tcx, "programs", lambda *_: None)
    pair.far.ip(f"neigh replace {CLIENT[4]} lladdr {ETHER.src} dev {FAR}")
    workers = pair.far.run(
        lambda: [xg.UdpSocket.open(FAR, PORT, queues=[queue]) for queue in range(QUEUES)]
    )
    with pair.near.run(lambda: xg.XskSockets.open(NEAR, udp=4000)) as near:
        for queue, worker in enumerate(workers):
            assert programs() == 1
            near[queue].send(bytes(ETHER / V4 / TO_SERVER / b"?"))
            worker.reply(receive(worker) * 50, [b"!"] * 50)
            assert sum(1 for _ in islice(near.packets(WAIT_TIMEOUT_S), 50)) == 50
            pair.far.run(worker.close)
    assert int(pair.far.exec("nstat -asz UdpOutDatagrams").split()[2]) < 8 * QUEUES
    wait_for(lambda: programs() == 0, "the detachment")


@pytest.mark.parametrize("version", [4, 6])
def test_dig_gets_its_address_from_the_example(pair, version):
    with running(pair.far, "whoami.py", FAR) as program, client_of(pair) as other:
        assert program.stdout.readline() == "ready\n"
        other.connect((SERVER[4], 53))
        for junk in (b"", b"\xff" * 40, bytes(4) + b"\0\1" + b"x" * 1400 + bytes(5)):
            other.send(junk)
        dig = f"dig +short +timeout=60 @{SERVER[version]} me"
        assert pair.near.exec(f"{dig} TXT").strip() == f'"{CLIENT[version]}"'
        assert not pair.near.exec(f"{dig} A").strip()


@pytest.mark.full
def test_the_examples_pass_mypy_strict(tmp_path):
    files = [EXAMPLES / "whoami.py", EXAMPLES / "respond.py"]
    command = [sys.executable, "-m", "mypy", "--strict", f"--cache-dir={tmp_path}", *files]
    done = subprocess.run(command, cwd=EXAMPLES.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
