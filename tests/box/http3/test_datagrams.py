# SPDX-License-Identifier: BSD-2-Clause
"""Tests that DNS queries to a UDP service cause no table entry, gossip or log line."""

from __future__ import annotations

import json
import re
import sys
from typing import Final

import pytest

from pyxdp_gossip.popbox import Box, names
from tests.box.http3.pop import is_bound
from tests.box.kept import MakeBox

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

HOSTS = 3
DNS: Final = {"vip": names.VIP4, "port": 53, "protocol": "udp"}
# An agent can be ready before it has met each peer, and logs `ready` after it has made the file.
JOINING = re.compile(r"event='(member|synced|ready)'")
ANSWER = """
import socket, sys
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sock.bind((sys.argv[1], 53))
while True:
    question, client = sock.recvfrom(512)
    sock.sendto(question, client)
"""
ASK = """
import json, socket, sys, time
vip, per_s, seconds = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
asked, begin = 0, time.monotonic()
resolvers = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(500)]
while asked < per_s * seconds:
    for resolver in resolvers:
        resolver.sendto(b"?" * 40, (vip, 53))
    asked += len(resolvers)
    time.sleep(max(0, begin + asked / per_s - time.monotonic()))
answers = 0
for resolver in resolvers:
    resolver.setblocking(False)
    try:
        while resolver.recv(512):
            answers += 1
    except BlockingIOError:
        pass
print(json.dumps([asked, answers]))
"""


def batches_sent(box: Box) -> int:
    """Returns the number of gossip batches that all agents have sent so far."""
    return sum(box.agent_stats(host)["gossip"]["batches_sent"] for host in box.host_ids)


def logged(box: Box) -> list[str]:
    """Returns the agents' log lines, except those of the join, which may still be under way."""
    lines = [line for host in box.host_ids for line in box.agent(host).log.read_text().splitlines()]
    return [line for line in lines if not JOINING.search(line)]


@pytest.mark.parametrize("per_s", [10_000])
def test_dns_queries_cause_no_table_entry_and_no_gossip(make_box: MakeBox, per_s: int) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    box.start_agents(settings={"service": [DNS]})
    for host in box.host_ids:
        server = box.start_on_host(host, "dns", [sys.executable, "-c", ANSWER, names.VIP4])
        server.wait_until(lambda host=host: is_bound(box, host, 53), "a UDP socket")
    before = batches_sent(box), logged(box)
    argv = [sys.executable, "-c", ASK, names.VIP4, str(per_s), "4"]
    asked, answers = json.loads(box.run_in(box.client_namespace(1), argv))
    assert answers > asked // 20  # Replies that overflow a socket's buffer are lost.
    stats = [box.agent_stats(host) for host in box.host_ids]
    assert sum(counts["dataplane"]["passed_udp_new"] for counts in stats) > asked // 2
    assert [counts["table"]["v4"] for counts in stats] == [0] * HOSTS
    assert (batches_sent(box), logged(box)) == before
