# SPDX-License-Identifier: BSD-2-Clause
"""Runs a server in a container, whose port a host publishes on the VIP by DNAT."""

import sys

from pyxdp_gossip.popbox import Box, names
from tests.box.traffic import Connection

ADDRESS = "172.17.0.2"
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
