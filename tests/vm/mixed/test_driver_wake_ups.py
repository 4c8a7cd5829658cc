# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a zero-copy program does not wake the driver of every queue for each frame."""

from contextlib import closing

import pytest

from tests.vm.mixed import programs
from tests.vm.mixed.wire import Wire
from tests.vm.mixed.world import mixed_pop, running
from tests.vm.pair.world import CPUS
from tests.vm.remote import DEVICE

pytestmark = pytest.mark.timeout(2400)  # The first test also boots the guest.

QUEUES, FRAMES = 30, 300


@pytest.fixture(scope="module")
def pop():
    with mixed_pop("virtio", QUEUES + CPUS) as made:
        made.guest.run(f"ethtool -L {DEVICE} combined {QUEUES}")
        yield made


def softirqs(pop):
    counts = pop.guest.ask("read", path="/proc/softirqs").partition("NET_RX:")[2].splitlines()[0]
    return sum(map(int, counts.split()))


@pytest.mark.parametrize("kind", ["filtered", "reflect"], ids=["Forwarder.run", "packets"])
def test_one_frame_at_a_time(pop, kind):
    """A poll() of all sockets would cause two softirqs for each queue."""
    with running(pop, "-m", programs.__name__, kind, "1024"), closing(Wire(pop)) as wire:
        wire.wait_for_link()
        before = softirqs(pop)
        for _ in range(FRAMES):
            wire.exchange(1)
        assert (softirqs(pop) - before) / FRAMES < QUEUES / 2
