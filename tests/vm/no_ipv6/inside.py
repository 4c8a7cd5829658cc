# SPDX-License-Identifier: BSD-2-Clause
"""Sets up an IPv4 host in the guest, and prints each step's result as a line of JSON."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.group_address import leave_group_address
from pyxdp_gossip.linux.netlink.routes import default_interface
from pyxdp_gossip.linux.netlink.table_routes import diverted_prefixes, routes_of

COMMAND = (sys.executable, "-m", "pyxdp_gossip")
VIP = "198.51.100.1"
READY = Path("/ready")
NETWORK = (
    "link set lo up",
    "link add up0 type veth peer name far0",
    "link set far0 up",
    "link set up0 up mtu 1600",
    "addr add 10.8.0.11/24 dev up0",
    "route add default via 10.8.0.1",
    f"addr add {VIP}/32 dev lo",
    "route add local 203.0.113.0/24 dev lo table 100",
    "rule add fwmark 1 lookup 100",
)
QUERIES: dict[str, Callable[[], object]] = {
    "addresses": lambda: netlink.addresses_of("up0"),
    "first_address": lambda: netlink.first_address("up0", 6),
    "routes": lambda: [route.address for route in routes_of(100, marked=False)],
    "diverted": diverted_prefixes,
    "default_interface": lambda: default_interface(6),
    "local": lambda: list(netlink.local_addresses(map(ip_address, (VIP, "2001:db8::1")))),
    "left_group": lambda: leave_group_address(socket.if_nametoindex("up0"), ip_address("ff05::7")),
}


def report(step: str, result: object) -> None:
    print(json.dumps({step: result}, default=str), flush=True)


def run(*words: str) -> None:
    done = subprocess.run([*COMMAND, *words], capture_output=True, text=True, check=False)
    report(words[0], [done.returncode, done.stdout + done.stderr])


def run_agent() -> None:
    words = [*COMMAND, "run", "--config", "/etc/pyxdp-gossip/pop.toml", "--ready-file", str(READY)]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as agent:
        while agent.poll() is None and not READY.exists():
            time.sleep(0.2)
        run("status", "--json")
        agent.terminate()
        _, log = agent.communicate()
    report("run", [agent.returncode, log])


def main() -> None:
    for line in NETWORK:
        subprocess.run(["ip", *line.split()], check=True)
    for name, query in QUERIES.items():
        try:
            report(name, query())
        except HostError as error:
            report(name, str(error))
    subprocess.run(["ip", "rule", "del", "fwmark", "1"], check=True)
    with socket.create_server((VIP, 443)):
        run("init")
        run("doctor", "--json")
        run_agent()
    run("detach")


if __name__ == "__main__":
    main()
