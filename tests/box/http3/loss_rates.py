# SPDX-License-Identifier: BSD-2-Clause
"""Measures how often two corner cases of docs/reference/corner-cases.md break an HTTP/3 connection.

Run it as root: `python -m tests.box.http3.loss_rates {handshakes,ports} [--control]`. All rounds
share one POP of three hosts.

* `handshakes`: In each round 200 connections to Envoy open, eight at a time. Meanwhile the next
  hops rotate every 0.4 s, which moves every client.
* `ports`: In each round 80 connections to nginx open, and then each moves to a random port of
  Linux's ephemeral range. The sessions of earlier rounds still hold some of these ports.
"""

from __future__ import annotations

import argparse
import random
import threading
from collections import Counter
from typing import Final

from pyxdp_gossip.popbox import names
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, crowd, start_servers, warm_up_quic
from tests.box.lab import LabBox
from tests.box.quic_client import QuicGroup, dialer

HANDSHAKES: Final = 200
CHANGE_INTERVAL_S: Final = 0.4
REBINDS: Final = 80
FIRST_PORT: Final = 12_000  # Envoy ignores some source ports, of which 11211 is the highest.
EPHEMERAL_PORTS: Final = range(32768, 61000)
STALL_S: Final = 4.0
SETTLE_S: Final = 0.5  # The hosts exchange their claims within this time.


def open_while_hops_change(box: LabBox, rounds: int) -> Counter[str]:
    """Counts the connections, the changes of next hops, and each reason for a broken connection."""
    counts: Counter[str] = Counter()
    hops = list(box.host_ids)

    def rotate(stop: threading.Event) -> None:
        while not stop.wait(CHANGE_INTERVAL_S):
            hops.append(hops.pop(0))
            box.set_next_hops(hops)
            counts["changes of next hops"] += 1

    for first_port in range(FIRST_PORT, FIRST_PORT + rounds * HANDSHAKES, HANDSHAKES):
        stop = threading.Event()
        rotating = threading.Thread(target=rotate, args=(stop,))
        plan = {"first_port": first_port, "interval_s": 1000, "stall_s": STALL_S}
        with crowd(box, HANDSHAKES, **plan) as clients:
            rotating.start()
            try:
                clients.wait_ready()
            finally:
                stop.set()
                rotating.join()
            counts.update(clients.finish_now().reasons, connections=HANDSHAKES)
    return counts


def move_to_random_ports(box: LabBox, rounds: int) -> Counter[str]:
    """Counts the moves to used and to unused ports, and the stalls after each kind."""
    counts: Counter[str] = Counter()
    pick = random.Random(1)
    used: set[int] = set()
    ports: list[int] = []
    dial = dialer(box.client_namespace(1), names.VIP4, servers.PORT, ports.pop)
    for _ in range(rounds):
        first = pick.sample([port for port in EPHEMERAL_PORTS if port not in used], REBINDS)
        second = pick.sample([port for port in EPHEMERAL_PORTS if port not in first], REBINDS)
        ports += second + first
        group = QuicGroup(dial, STALL_S)
        clients = group.open(REBINDS)
        group.run(SETTLE_S)
        for client in clients:
            client.rebind()
        stalled = group.unanswered(clients)
        for client in clients:
            kind = "a used" if client.socket.getsockname()[1] in used else "an unused"
            counts[f"moves to {kind} port"] += 1
            counts[f"stalls on {kind} port"] += client in stalled
            client.close()
        used.update(first, second)
    return counts


CASES: Final = {
    "handshakes": (servers.envoy, open_while_hops_change),
    "ports": (servers.nginx, move_to_random_ports),
}


def main() -> None:
    """Plays one case, and prints its counts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--control", action="store_true", help="start no agents")
    arguments = parser.parse_args()
    server, play = CASES[arguments.case]
    with LabBox(hosts=3, proxy="none") as box:
        start_servers(box, server)
        if not arguments.control:
            box.start_agents(settings=SETTINGS)
        warm_up_quic(box)
        for name, count in sorted(play(box, arguments.rounds).items()):
            print(f"{count:6} {name}")


if __name__ == "__main__":
    main()
