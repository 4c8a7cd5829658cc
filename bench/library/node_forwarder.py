# SPDX-License-Identifier: BSD-2-Clause
"""Compares `run` of a node's forwarder with that of `Forwarder.build`, on the same sockets.

Run `python -m bench.library.node_forwarder` as root. Each round times both on a full RX ring.
"""

from __future__ import annotations

import socket
import time
from array import array
from statistics import quantiles

from bench.harness.machine import interleaved_order
from bench.library.in_place import BURST
from bench.library.threads import forwarded
from bench.veth import link
from pyxdp_gossip import Config, Forwarder, HeaderTemplate, Node, SessionTable, XskSockets
from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.namespaces import inside

BACKLOG, ROUNDS, OWNER = 1 << 13, 101, 2
SERVICES = [f"{link.VIP}:{link.PORT}"]
# The forwarded frames end at the switch, so that the owner's kernel does not run in this thread.
DROP = """table netdev bench { chain drop_strays {
    type filter hook ingress device h1 priority 0; udp dport 6080 ip length 84 drop;
}; }"""


def table_of(sessions: int) -> SessionTable:
    clients = (link.FIRST_CLIENT + n for n in range(sessions // link.PORTS_PER_CLIENT))
    keys = (client.packed + port + bytes(2) for client in clients for port in link.client_keys())
    table = SessionTable(sessions=sessions)
    table.put_burst(b"".join(keys), OWNER)
    return table


def cpu_s(forwarder: Forwarder, sockets: XskSockets) -> float:
    """Returns the CPU time in which a forwarder empties the rings."""
    places, total = array("Q", bytes(16 * BURST)), forwarded(forwarder) + BACKLOG
    began = time.thread_time()
    while forwarded(forwarder) < total:
        forwarder.run(sockets, places, timeout_s=0.001)
    return time.thread_time() - began


def compare(node: Node, wire: socket.socket, sessions: int) -> None:
    address = names.host_address(OWNER)
    template = HeaderTemplate.build(destination=address.ipv4, config=node.config)
    forwarders = {
        "node": node.forwarder(table_of(sessions), services=SERVICES),
        "built": Forwarder.build(1, SERVICES, table_of(sessions), templates={OWNER: template}),
    }
    own_mac = bytes.fromhex(names.host_address(1).mac.replace(":", ""))
    frames = [own_mac + frame[6:] for frame in link.strays(BACKLOG, sessions, 1)]
    times: dict[str, list[float]] = {name: [] for name in forwarders}
    with forwarders["node"].open_sockets(frames=4 * BACKLOG) as sockets:
        for name in interleaved_order(list(times), ROUNDS):
            for each in sockets:
                each.prepare_wait()
            for frame in frames:
                wire.send(frame)
            times[name].append(cpu_s(forwarders[name], sockets))
    low, median, high = quantiles(a / b for a, b in zip(*times.values(), strict=True))
    each_ns = quantiles(times["node"])[1] / BACKLOG * 1e9
    print(f"{sessions} sessions: {median:.3f} ({low:.3f} to {high:.3f}), {each_ns:.0f} ns a frame")


def main() -> None:
    with Box(hosts=2, proxy="none") as box:
        box.start_agent(OWNER)
        box.agent(1).configure()
        box.run_in(box.router_namespace(), ["nft", "-f", "-"], DROP)
        with inside(box.router_namespace()):
            wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
            wire.bind(("h1", 0))
        config = Config.load(box.agent(1).config)
        with wire, inside(box.host_namespace(1)), Node(config) as node:
            node.wait_synced()
            for sessions in (1 << 8, 1 << 20):
                compare(node, wire, sessions)


if __name__ == "__main__":
    main()
