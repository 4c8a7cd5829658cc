# SPDX-License-Identifier: BSD-2-Clause
"""Sets up the hosts, servers and clients for the tests of what an agent does to its host."""

from __future__ import annotations

import socket
from typing import Any

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.namespaces import inside, set_defaults
from pyxdp_gossip.popbox.processes import Process, python_command
from tests.box.combinations.links import addresses
from tests.box.lab import LabBox
from tests.box.sockets import VIPS
from tests.waiting import WAIT_TIMEOUT_S

BRIDGE = """ip -batch - <<END
address flush dev eth0 scope global
link add br0 address {mac} mtu 1500 up type bridge mcast_snooping 0
link set eth0 master br0
{addresses}END"""


def settings(*ports: int, protocol: str = "tcp", **dataplane: Any) -> dict[str, Any]:
    """Returns the file that `init` writes, with `mss = "auto"` and these services and keys."""
    tables: dict[str, Any] = init_settings()
    tables["dataplane"] |= {"mss": "auto"} | dataplane
    tables["service"] = [{"vip": list(VIPS.values()), "port": list(ports), "protocol": protocol}]
    return tables


def serve(box: LabBox, host: int, port: int, *, in_container: bool = False) -> Process:
    """Starts an echo server. A container's network namespace has no interface yet."""
    address = "" if in_container else names.VIP4
    argv = python_command("tests.box.host.echo_server", str(port), address)
    server = box.start_on_host(host, "echo", ["unshare", "--net"] * in_container + argv, piped=True)
    assert server.popen.stdout.readline(), server.log_tail()
    if in_container:
        set_defaults(f"/proc/{server.pid}/ns/net")
    return server


def connect(box: LabBox, family: int, port: int) -> socket.socket:
    with inside(box.client_namespace(1)):
        return socket.create_connection((VIPS[family], port), WAIT_TIMEOUT_S)


def segment_bytes(box: LabBox, family: int, port: int) -> int:
    """Returns the payload of a new client's full segments."""
    with connect(box, family, port) as client:
        return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)


def add_bridge(box, host):
    """Makes the host's link the port of a bridge, which gets its addresses."""
    mac = names.host_address(host).mac
    box.shell(host, BRIDGE.format(mac=mac, addresses=addresses(host, "br0")))
