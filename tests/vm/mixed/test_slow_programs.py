# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a zero-copy program that falls behind loses only its own frames, and counts them."""

import re
import socket
from contextlib import closing

import pytest

from tests.vm.mixed import programs
from tests.vm.mixed.clients import COUNT, new_connections
from tests.vm.mixed.wire import Wire
from tests.vm.mixed.world import ADDRESS, GUEST, PORT, mixed_pop, running
from tests.vm.pair.world import POLL_S
from tests.vm.remote import DEVICE
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.timeout(2400)  # The first test also boots the guest.

BURST = 7000  # This is more than the receive frames of both queues.


@pytest.fixture(scope="module", params=["virtio", "igb"])
def pop(request):
    with mixed_pop(request.param) as made:
        made.guest.ask("listen", host=GUEST, address=ADDRESS.ipv4, port=PORT)
        yield made


def refused(pop):
    return sum(each["rx_full"] + each["rx_dropped"] for each in pop.guest.ask("xdp_sockets"))


def assert_host_is_reachable(pop):
    assert new_connections(pop, address=ADDRESS.ipv4) == {GUEST: COUNT}


@pytest.mark.parametrize("kind", ["filtered", "unfiltered", "reflect"])
def test_pauses_during_bursts(pop, kind):
    with running(pop, "-m", programs.__name__, kind) as output, closing(Wire(pop)) as wire:
        wire.wait_for_link()
        first = wire.sent
        for pause in range(3):
            before = refused(pop)
            pop.guest.ask("signal_program", called="SIGSTOP")
            wire.burst(BURST + 50 * pause)  # Each pause begins elsewhere in the driver's ring.
            wait_for(lambda before=before: refused(pop) > before, "the count", poll_s=POLL_S)
            if kind != "unfiltered":
                assert_host_is_reachable(pop)
            pop.guest.ask("signal_program", called="SIGCONT")
            wait_for(lambda: wire.missing(first) <= refused(pop), "all", poll_s=POLL_S)
            for _ in range(20):
                wire.exchange(50)
    assert (wire.damaged, max(wire.seen.values())) == (0, 1)
    assert int(re.search(r"^lost (\d+)", output[0], re.MULTILINE)[1]) >= wire.missing(first) > 0


def test_program_that_keeps_its_packets(pop):
    def kept(count):
        return f"kept {count}" in pop.guest.ask("program_output")

    with running(pop, "-m", programs.__name__, "hoard"), closing(Wire(pop)) as wire:
        assert_host_is_reachable(pop)
        while wire.sent < 2 * BURST:
            wire.burst(1000)
            wait_for(lambda: kept(wire.sent), "the program", poll_s=POLL_S)
        assert_host_is_reachable(pop)


def test_udp_server_that_pauses(pop):
    with running(pop, "-m", programs.__name__, "udp"):
        assert_host_is_reachable(pop)
        pop.guest.ask("signal_program", called="SIGSTOP")
        with pop.client_socket(socket.SOCK_DGRAM) as sender:

            def is_overrun():
                for _ in range(200):
                    sender.sendto(b"question", (ADDRESS.ipv4, programs.PORT))
                return refused(pop)

            wait_for(is_overrun, "the count")
        assert_host_is_reachable(pop)


def test_director(pop):
    backend = f"7 10.8.0.17 {programs.OWNER_MAC}\n"
    pop.guest.ask("write", path="/run/backends.txt", text=backend)
    words = (DEVICE, ADDRESS.ipv4, f"{programs.VIP}:{programs.PORT}", "/run/backends.txt")
    options = ("--mode", "zero-copy", "--connections", "1000")
    with (
        running(pop, "director.py", *words, *options, folder=str(ROOT / "examples")),
        closing(Wire(pop)) as wire,
    ):
        wire.wait_for_link()
        wire.exchange(200)
        assert_host_is_reachable(pop)
    assert wire.damaged == 0
