# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the receiving host answers a ping of the VIP, whether it is fragmented or not."""

from __future__ import annotations

import random
import socket
import struct
from functools import partial
from typing import Final

import pytest

from pyxdp_gossip.popbox.namespaces import inside
from tests.box.families import ipv6_first
from tests.box.kept import KeepPop
from tests.box.sockets import FAMILIES, VIPS
from tests.model.formats import checksum
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PROTOCOL: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
REQUEST: Final = {4: 8, 6: 128}
REPLY: Final = {4: 0, 6: 129}
SMALL, LARGE = 100, 4000  # LARGE makes three fragments at an MTU of 1500.
ID = 0x7069


def ping(sender: socket.socket, family: int, payload: bytes) -> None:
    """Sends an echo request, and asserts that the reply has the same payload.

    The kernel computes the ICMPv6 checksum, so only the ICMPv4 checksum is computed here.
    """
    rest = struct.pack("!HH", ID, 1) + payload
    head = struct.pack("!BBH", REQUEST[family], 0, 0)
    if family == 4:
        head = head[:2] + checksum(head + rest).to_bytes(2)
    sender.sendto(head + rest, (VIPS[family], 0))
    while True:
        answer, source = sender.recvfrom(2 * LARGE)
        icmp = answer[20:] if family == 4 else answer
        if source[0] == VIPS[family] and icmp[0] == REPLY[family]:
            assert icmp[4:] == rest
            return


@ipv6_first
def test_each_host_answers_pings_of_the_vip(keep_pop: KeepPop, family: int) -> None:
    pop = keep_pop(settings={"dataplane": {"plane": "xsk"}}, hosts=2, proxy="none", mtu=1500)
    box = pop.box
    with inside(box.client_namespace(1)):
        sender = socket.socket(FAMILIES[family], socket.SOCK_RAW, PROTOCOL[family])
    sender.settimeout(WAIT_TIMEOUT_S)
    with sender:
        for host, other in ((1, 2), (2, 1)):
            box.set_next_hops([host])
            before = pop.count(host, "passed_echo"), pop.count(other, "passed_echo")
            ping(sender, family, random.Random(host).randbytes(SMALL))
            due = before[0] + 1
            wait_for(partial(lambda host, due: pop.count(host, "passed_echo") == due,
                                        host, due), "counted")  # fmt: skip
            ping(sender, family, random.Random(host).randbytes(LARGE))
            assert pop.count(other, "passed_echo") == before[1]
