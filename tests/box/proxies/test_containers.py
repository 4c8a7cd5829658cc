# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections to a container's published port survive changes of the next hops."""

from __future__ import annotations

import sys

import pytest

from pyxdp_gossip.popbox import Box, names
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection

CONNECTIONS = 20

# The server runs in its own network namespace. The host creates its only device there.
SERVE = """
import os, socket, subprocess, sys, threading, time
print("waits for its device", flush=True)
while not os.path.exists("/proc/self/net/dev") or "eth0" not in open("/proc/self/net/dev").read():
    time.sleep(0.01)
for words in ("addr add 172.17.0.2/16 dev eth0", "link set eth0 up",
              "route add default via 172.17.0.1"):
    subprocess.run(["ip", *words.split()], check=True)
def serve(connection):
    while connection.recv(100):
        connection.sendall(sys.argv[1].encode())
listener = socket.create_server(("172.17.0.2", 80), backlog=64)
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"""
HOST = """
ip link add c0 type veth peer name eth0 netns {pid}
ip addr add 172.17.0.1/16 dev c0
ip link set c0 up
ethtool -K c0 tx off rx off tso off gso off gro off
sysctl -qw net.ipv4.ip_forward=1
nft add table ip published
nft 'add chain ip published pre {{ type nat hook prerouting priority dstnat; }}'
nft add rule ip published pre ip daddr {vip} tcp dport 80 dnat to 172.17.0.2:80
"""


def publish(box: Box, host: int) -> None:
    """Starts a container with a server, and adds the host's DNAT rule for it."""
    argv = ["unshare", "--net", sys.executable, "-c", SERVE, str(host)]
    process = box.start_on_host(host, "container", argv)
    process.wait_until(lambda: "waits" in process.log_tail(), "in its namespace")
    script = HOST.format(pid=process.pid, vip=names.VIP4)
    box.run_in(box.host_namespace(host), ["sh", "-ec", script])
    process.wait_until(lambda: "ready" in process.log_tail(), "listening")


def ask(connection: Connection) -> int:
    connection.socket.sendall(b"?")
    return int(connection.socket.recv(16))


@pytest.mark.full
def test_sessions_behind_nat_survive_a_change_of_next_hops(make_box: MakeBox) -> None:
    box = make_box(hosts=3, proxy="none")
    for host in box.host_ids:
        publish(box, host)
    pop = RunningPop(box, AGENTS)
    try:
        connections = [Connection(box).connect() for _ in range(CONNECTIONS)]
        owners = [ask(connection) for connection in connections]
        assert len(set(owners)) > 1
        for hops in ([1], [2, 3], [1, 2, 3]):
            box.set_next_hops(hops)
            assert [ask(connection) for connection in connections] == owners
    finally:
        pop.close()
