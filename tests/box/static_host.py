# SPDX-License-Identifier: BSD-2-Clause
"""Attaches the BPF programs of one host with an empty session table, without an agent or gossip.

Run it as `python static_host.py JSON` in the host's network namespace. The process exits, and the
pins keep the programs attached. The programs are given only the services, the flood group and the
other hosts' cookies.
"""

import json
import os
import sys
from ipaddress import IPv4Address
from pathlib import Path

from pyxdp_gossip.addresses import parse_endpoint
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.network.routing import Routing
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox import Box, leftovers, names
from pyxdp_gossip.session import Service

TUNNEL_PORT = 6080
# The gossip's multicast group. Floods are sent to the next address, 239.192.7.2.
GROUP = "239.192.7.1:7946"
SECRET = bytes(range(32))
SESSIONS = 1024
SERVICES = (f"{names.VIP4}:{names.VIP_PORT}", f"[{names.VIP6}]:{names.VIP_PORT}")


def services() -> dict[Service, int]:
    """Returns the box's services in the slots that agents would use, then their UDP equivalents."""
    endpoints = [parse_endpoint(text) for text in SERVICES]
    tcp = [Service(*endpoint, "tcp") for endpoint in endpoints]
    udp = [Service(*endpoint, "udp") for endpoint in endpoints]
    return {service: slot for slot, service in enumerate(tcp + udp)}


def attach_static_host(box: Box, host: int) -> None:
    """Attaches the programs on a host of the box, in a process that exits before this returns."""
    plan = {
        "host": host,
        "hosts": list(box.host_ids),
        "pins": str(leftovers.pin_folder(os.getpid()) / f"host-{host}"),
        "cgroup": str(box.host_cgroup(host)),
    }
    argv = [sys.executable, str(Path(__file__).resolve()), json.dumps(plan)]
    box.run_in(box.host_namespace(host), argv)


def main() -> None:
    """Reads the plan from the first argument, and attaches the programs permanently."""
    plan = json.loads(sys.argv[1])
    address = IPv4Address(names.host_address(plan["host"]).ipv4)
    config = Config.lan(
        host_id=plan["host"],
        interface="eth0",
        services=services(),
        group=GROUP,
        insecure=True,
        tables={
            "dataplane": {
                "plane": "xdp",
                "mode": "native",
                "tunnel_port": TUNNEL_PORT,
                "pins": plan["pins"],
                "cgroup": plan["cgroup"],
            },
            "table": {"sessions_v4": SESSIONS, "sessions_v6": SESSIONS},
        },
    )
    dataplane = Dataplane(DataplaneSettings(config, address, services()))
    routing = Routing(dataplane, address, [SECRET])
    routing.refresh()
    for host in plan["hosts"]:
        dataplane.owners.activate(host)
        if host != plan["host"]:
            routing.add(host, IPv4Address(names.host_address(host).ipv4), TUNNEL_PORT)
    dataplane.attach_packets()
    dataplane.close()


if __name__ == "__main__":
    main()
