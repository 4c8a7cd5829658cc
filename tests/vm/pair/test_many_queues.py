# SPDX-License-Identifier: BSD-2-Clause
"""Tests an agent on a NIC with as many queues as a large server has."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kernel.namespaces import Namespace
from tests.vm.pair.world import CPUS, PATIENCE_S, VIP, VIP_PORT, Host, deliver, single
from tests.vm.remote import DEVICE
from tests.waiting import wait_for

QUEUES_MAX = 128
FLOWS = 32
# More than all the frames of a queue, so that the driver must reuse those of passed packets.
UPLOAD_BYTES = 4 << 20
USE_EXTRA_QUEUE = f"""
import pyxdp_gossip as xg
for _ in range(3):
    with xg.Umem() as umem, xg.XskProgram("{DEVICE}") as program:
        program.add(socket := xg.XskSocket(umem, "{DEVICE}", 7, mode="zero-copy"))
        print(socket.mode)
"""
SEND_ON_EXTRA_QUEUE = f"""
import sys, pyxdp_gossip as xg
sys.stderr = sys.stdout
with xg.XskSocket.open("{DEVICE}", queue=3, mode="copy", receive=False) as socket:
    print(socket.send(bytes(60)))
"""
REFLECTED_FLOWS = 200  # The chance that they all miss one of four queues is below 1e-24.
REFLECT = f"""
import array, socket, sys, pyxdp_gossip as xg
sys.stderr = sys.stdout
places, queues = array.array("Q", [0, 0]), set()
with xg.XskSockets.open("{DEVICE}", udp=4000, mode=sys.argv[1]) as sockets:
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"ready", ("192.0.2.2", 4001))
    for _ in range({REFLECTED_FLOWS}):
        assert sockets.receive_into(places, {PATIENCE_S})
        queues.add(places[0] // len(sockets[0].memory))
        frame = sockets.memory[places[0]:]
        for start, middle, end in (0, 6, 12), (26, 30, 34), (34, 36, 38):
            frame[start:end] = bytes(frame[middle:end]) + bytes(frame[start:middle])
        sockets.send_from(places)
    print(*(sockets[queue].mode for queue in sorted(queues)))
"""


@pytest.fixture(scope="module")
def guest() -> Iterator[tuple[Host, Namespace]]:
    with single(QUEUES_MAX) as made:
        yield made


@pytest.fixture(autouse=True)
def no_kernel_errors(guest: tuple[Host, Namespace]) -> Iterator[None]:
    """Replaces the folder's fixture, which would boot the two other guests."""
    guest[0].ask("kernel_complaints")
    yield
    assert guest[0].ask("kernel_complaints") == []


@pytest.mark.parametrize("queues", [16, QUEUES_MAX - CPUS])
def test_each_queue_gets_a_zero_copy_socket_and_the_host_keeps_receiving(
    guest: tuple[Host, Namespace], queues: int
) -> None:
    host, client = guest
    host.run(f"ethtool -L {DEVICE} combined {queues}")
    host.start([])
    host.ask("ready")
    sockets = host.wait_for_loops()
    assert len(sockets) == queues
    assert all(sock["zero_copy"] for sock in sockets)
    # The driver counts each time that it finds the fill ring empty, as it would at the bind.
    assert [sock["fill_empty"] for sock in sockets] == [0] * len(sockets)
    for size in (UPLOAD_BYTES, *[1000] * FLOWS):
        with client.run(socket.create_connection, (VIP, VIP_PORT), PATIENCE_S) as connection:
            deliver(connection, bytes(size))
    assert "no_af_xdp" not in host.ask("agent_log")
    assert host.ask("stop_agent") == []


def test_queues_that_only_xdp_can_send_on_get_no_loop_in_copy_mode(
    guest: tuple[Host, Namespace],
) -> None:
    """A loop there would receive strays, and the kernel would never send them."""
    host, _ = guest
    host.run(f"ethtool -L {DEVICE} combined 3")
    host.start([], mode="auto")
    host.ask("ready")
    wait_for(lambda: "RX queue count changed" in host.ask("agent_log"), "the added queues")
    host.counters()  # The agent answers after the step that opens sockets.
    assert host.ask("rx_queues") == 3 + CPUS
    wait_for(lambda: len(host.ask("xdp_sockets")) >= 3, "the loops")
    assert [sock["queue"] for sock in host.ask("xdp_sockets")] == [0, 1, 2]
    assert host.ask("run", words=[sys.executable, "-c", SEND_ON_EXTRA_QUEUE]).strip() == "1"
    assert host.ask("stop_agent") == []


def test_nic_without_spare_queues_gets_generic_mode(guest: tuple[Host, Namespace]) -> None:
    """In native mode, the first packet that the program sends would crash the kernel."""
    host, _ = guest
    host.run(f"ethtool -L {DEVICE} combined {QUEUES_MAX}")
    host.start([], mode="auto", plane="xdp")
    host.ask("ready")
    assert host.counters()["attached"] == "skb"
    assert f"combined {QUEUES_MAX - CPUS}" in host.ask("agent_log")
    assert host.ask("stop_agent") == []


def test_queue_that_exists_only_with_the_program_is_released_before_the_detach(
    guest: tuple[Host, Namespace],
) -> None:
    """Otherwise the driver keeps a freed buffer pool, and the next attach crashes the kernel."""
    guest[0].run(f"ethtool -L {DEVICE} combined 6")
    modes = guest[0].ask("run", words=[sys.executable, "-c", USE_EXTRA_QUEUE])
    assert modes.split() == ["zero-copy"] * 3


@pytest.mark.parametrize("mode", ["copy", "zero-copy"])
def test_library_answers_the_flows_of_the_added_queues(
    guest: tuple[Host, Namespace], mode: str
) -> None:
    host, client = guest
    host.run(f"ethtool -L {DEVICE} combined 2")

    def bound_to(port: int) -> socket.socket:
        made = client.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
        made.settimeout(PATIENCE_S)
        made.bind(("", port))
        return made

    # A tap keeps a recent flow on the queue that answered it, so each mode has its own ports.
    first_port = 5000 if mode == "copy" else 6000
    with bound_to(4001) as ready, ThreadPoolExecutor() as pool:
        output = pool.submit(host.ask, "run", words=[sys.executable, "-c", REFLECT, mode])
        ready.recv(16)
        for port in range(first_port, first_port + REFLECTED_FLOWS):
            with bound_to(port) as flow:
                flow.sendto(b"hello", (VIP, 4000))
                assert flow.recv(16) == b"hello"
    assert output.result().split() == [mode, mode, "copy", "copy"]
