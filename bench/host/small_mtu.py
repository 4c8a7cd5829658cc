# SPDX-License-Identifier: BSD-2-Clause
"""Measures what an MTU of 1500 costs, with and without `mss`, against one with room for the tunnel.

Each variant is a POP of two hosts, and all share one box. Run it as root on an idle machine:

    python -m bench.host.small_mtu
"""

from __future__ import annotations

import re
import socket
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.namespaces import inside

VARIANTS: Final = {"1544": (1544, None), "1500": (1500, None), '1500, `"auto"`': (1500, "auto")}
"""Maps each variant's name to its hosts' MTU and `mss`. The others are compared with the first."""
ROUNDS: Final = 15
CHUNK, CHUNKS = bytes(1 << 20), 100
SINK_PORT: Final = 81
ANNOUNCED_S: Final = 0.3  # The peers have a new session after one heartbeat of 100 ms.
SINK: Final = f"""
import socket
server, buffer = socket.create_server(("", {SINK_PORT})), bytearray(1 << 20)
while True:
    with server.accept()[0] as client:
        while client.recv_into(buffer):
            pass
"""


@contextmanager
def pops(plane: str) -> Iterator[Box]:
    """Yields a box in which variant n has the hosts 2n + 1 and 2n + 2.

    With loops they have no multicast, for which a veth would always get the tc ingress program.
    """
    with Box(hosts=2 * len(VARIANTS), mtu=1544) as box:
        for number, (mtu, mss) in enumerate(VARIANTS.values()):
            hosts = (2 * number + 1, 2 * number + 2)
            settings: dict[str, Any] = init_settings()
            settings["dataplane"] |= {"plane": plane, "mss": mss}
            settings["gossip"] = {"preset": None, "port": None, "group": f"239.192.{number}.1"}
            if plane == "xsk":
                members = [names.host_address(host).ipv4 for host in hosts]
                settings["gossip"] |= {"group": None, "members": members}
            ports = [names.VIP_PORT, SINK_PORT]
            settings["service"] = [{"vip": names.VIP4, "port": ports, "protocol": "tcp"}]
            for host in hosts:
                script = f"ip link set eth0 mtu {mtu}; ethtool -K eth0 gro on"
                box.run_in(box.host_namespace(host), ["sh", "-ec", script])
                box.start_on_host(host, "sink", [sys.executable, "-c", SINK])
            box.start_agents(hosts, settings)
        yield box


def upload_rate(box: Box, owner: int, *, is_forwarded: bool) -> float:
    """Returns the Gbit/s of one upload."""
    box.set_next_hops([owner])
    with inside(box.client_namespace(1)):
        client = socket.create_connection((names.VIP4, SINK_PORT), timeout=60)
    with client:
        time.sleep(ANNOUNCED_S)
        box.set_next_hops([owner + is_forwarded])
        began = time.monotonic()
        for _ in range(CHUNKS):
            client.sendall(CHUNK)
        client.shutdown(socket.SHUT_WR)
        client.recv(1)
        return len(CHUNK) * CHUNKS * 8e-9 / (time.monotonic() - began)


def request_rate(box: Box, owner: int) -> float:
    """Returns the thousands of requests a second that nginx serves on its own connections."""
    box.set_next_hops([owner])
    argv = ["wrk", "-t1", "-c32", "-d1s", f"http://{names.VIP4}/one-segment"]
    (rate,) = re.findall(r"Requests/sec: +([\d.]+)", box.run_in(box.client_namespace(1), argv))
    return float(rate) / 1000


def row(name: str, measure: Callable[[int], float]) -> str:
    """Returns a row with the first variant's median, and the others' ratios within a round."""
    owners = range(1, 2 * len(VARIANTS), 2)
    rounds = []
    for number in range(ROUNDS):
        found = {owner: measure(owner) for owner in owners[:: -1 if number % 2 else 1]}
        rounds.append([found[owner] for owner in owners])
    cells = [name, f"{statistics.median(each[0] for each in rounds):.3g}"]
    for column in range(1, len(VARIANTS)):
        low, median, high = statistics.quantiles(each[column] / each[0] for each in rounds)
        cells.append(f"{median:.2f} ({low:.2f} to {high:.2f})")
    return f"| {' | '.join(cells)} |"


def main() -> None:
    print(f"| rate | {' | '.join(VARIANTS)} |\n|---{'|--:' * len(VARIANTS)}|")
    for plane in ("xsk", "xdp"):
        with pops(plane) as box:
            forwarded = partial(upload_rate, box, is_forwarded=True)
            print(row(f'a forwarded upload with `"{plane}"`, Gbit/s', forwarded), flush=True)
            if plane == "xsk":
                print(row("an own upload, Gbit/s", partial(upload_rate, box, is_forwarded=False)))
                print(row("own requests, thousands a second", partial(request_rate, box)))


if __name__ == "__main__":
    main()
