# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `XskSockets` does for all queues what `XskSocket` does for one."""

import select
from itertools import islice

import numpy as np
import pytest

import pyxdp_gossip as xg
from tests.kernel.xsk_link import FAR, NEAR, make_pair, payload
from tests.waiting import WAIT_TIMEOUT_S

QUEUES = 4


@pytest.fixture
def ends(netns):
    pair = make_pair(netns, queues=QUEUES)
    with (
        pair.near.run(xg.XskSockets.open, NEAR) as near,
        pair.far.run(lambda: xg.XskSockets.open(FAR, frames=64)) as far,
    ):
        yield near, far


def test_bursts_of_all_queues_lie_in_one_memory_and_can_be_sent_back(ends):
    near, far = ends
    places, memory = np.empty((8, 2), np.int64), far.memory
    assert not select.select([far], [], [], 0)[0]
    for first in range(0, 1000, 10 * QUEUES):  # These are more packets than there are frames.
        sent = [payload(first + number) for number in range(10 * QUEUES)]
        for queue, socket in enumerate(near):
            socket.send(sent[queue::QUEUES])
        assert select.select([far], [], [], WAIT_TIMEOUT_S)[0]
        seen = []
        while len(seen) < len(sent):
            count = far.receive_into(places, WAIT_TIMEOUT_S)
            seen += [bytes(memory[at : at + length]) for at, length in places[:count]]
            assert far.send_from(places[:count]) == count
        back = map(bytes, islice(near.packets(WAIT_TIMEOUT_S), len(sent)))
        assert sorted(seen) == sorted(back) == sorted(sent)
    assert (far.receive_into(places, 0), far.statistics().lost) == (0, 0)
    assert repr(far) == f"<XskSockets {FAR}, queues [0, 1, 2, 3], copy>"


def test_statistics_are_the_sum_of_the_queues(ends):
    near, far = ends
    for socket in near:
        socket.send([payload(0)] * 42)
    assert far.statistics().lost == QUEUES * (42 - 32)
    with pytest.warns(RuntimeWarning, match="too slow"):
        far.close()


def test_each_row_of_an_array_in_a_list_is_a_frame(ends):
    near, far = ends
    rows = np.frombuffer(b"".join(map(payload, range(5))), np.uint8).reshape(5, -1)
    assert near.send([rows, payload(5)]) == 6
    assert list(map(bytes, islice(far.packets(WAIT_TIMEOUT_S), 6))) == list(map(payload, range(6)))
    with pytest.raises(ValueError, match="2 x 64"):
        far.receive_into(np.empty((2, 64), np.int64), 0)


def test_queues_that_are_added_later_cause_a_warning(netns):
    pair = make_pair(netns, queues=QUEUES)
    for namespace, device in ((pair.near, NEAR), (pair.far, FAR)):
        namespace.exec(f"ethtool -L {device} rx 2 tx 2")
    with pair.far.run(lambda: xg.XskSockets.open(FAR, udp=9)) as sockets:
        pair.far.exec(f"ethtool -L {FAR} rx 4 tx 4")
        with pytest.warns(RuntimeWarning, match="4 RX queues"):
            pair.far.run(lambda: list(sockets.packets(0)))
