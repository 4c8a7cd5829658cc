# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a distant client's last packets cause no flood, on each way to their closed socket."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.distance import Distance
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.distance.traces import floods, history
from tests.box.sockets import VIPS
from tests.box.traffic import complete_answer, request_bytes
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.needs("namespaces", "btf", "cgroups", "tun")]

RTT_S, PUBLISHED = 0.3, 8080
DNAT = f"""nft add table inet box
nft 'add chain inet box pre {{ type nat hook prerouting priority dstnat; }}'
nft add rule inet box pre tcp dport {PUBLISHED} dnat ip to {VIPS[4]}:80
nft add rule inet box pre tcp dport {PUBLISHED} dnat ip6 to [{VIPS[6]}]:80"""


def ask(client, close=False):
    client.sendall(request_bytes(close))
    data = b""
    while complete_answer(data) is None:
        data += client.recv(4096)


def abandon_download(client):
    client.sendall(b"GET /long HTTP/1.1\r\nHost: vip\r\n\r\n")
    client.recv(1)


def write_after_the_proxys_close(client):
    """A TLS client does so with its close_notify."""
    ask(client, close=True)
    with suppress(ConnectionError):
        for _ in range(5):
            client.sendall(b"late")
            time.sleep(RTT_S / 5)


def connect(box, family, port):
    with inside(box.client_namespace(1)):
        client = socket.create_connection((VIPS[family], port), WAIT_TIMEOUT_S)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    ask(client)
    return client


@pytest.mark.parametrize("port", [80, PUBLISHED], ids=["listener", "DNAT"])
@pytest.mark.parametrize("way", ["router", "tunnel", "no agent"])
def test_late_packets_go_to_the_owners_stack(make_box, way, port):
    box = make_box(hosts=2)
    box.set_distance(1, Distance(1000 * RTT_S, jitter_ms=10))
    for host in box.host_ids if port == PUBLISHED else ():
        box.shell(host, DNAT)
    services = [{"vip": vip, "port": port, "protocol": "tcp"} for vip in VIPS.values()]
    box.start_agents(settings=(settings := init_settings() | {"service": services}))
    box.set_next_hops([1])
    for host in box.host_ids if way == "no agent" else ():
        box.kill_agent(host)
    families, endings = [4, 4, 6, 6] * 3, [abandon_download, write_after_the_proxys_close] * 6

    def end(ending, client):
        with client:
            ask(client)
            ending(client)

    with ThreadPoolExecutor(len(families)) as pool:
        clients = list(pool.map(lambda family: connect(box, family, port), families))
        if way == "tunnel":
            wait_for(lambda: box.status(2)["members"][0]["sessions"] == len(clients), "the gossip")
            box.set_next_hops([2])
        list(pool.map(end, endings, clients))
    connect(box, 4, port).close()  # The path keeps the order, so the late packets have arrived.
    if way == "no agent":
        box.start_agents(settings=settings)
    assert floods(box) == 0
    assert {event for event, _ in history(box)} <= (
        {"strayed", "ended"} if way == "tunnel" else set()
    )
