# SPDX-License-Identifier: BSD-2-Clause
"""Tests an agent on a NIC with as many queues as a large server has."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator

import pytest

from tests.kernel.namespaces import Namespace
from tests.vm.pair.world import PATIENCE_S, VIP, VIP_PORT, Host, deliver, single
from tests.vm.remote import DEVICE
from tests.waiting import wait_for

QUEUES_MAX = 128
CPUS = 2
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
xg.XskSocket.open("{DEVICE}", queue=3, mode="copy", receive=False).close()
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
    assert len(sockets) >= queues  # virtio-net adds a queue for each CPU if it can.
    assert all(one["zero_copy"] for one in sockets)
    # The driver counts each time that it finds the fill ring empty, as it would at the bind.
    assert [one["fill_empty"] for one in sockets] == [0] * len(sockets)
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
    assert [one["queue"] for one in host.ask("xdp_sockets")] == [0, 1, 2]
    assert "no TX queue 3" in host.ask("run", words=[sys.executable, "-c", SEND_ON_EXTRA_QUEUE])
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
