# SPDX-License-Identifier: BSD-2-Clause
"""A layer-4 director, which gives each TCP connection a backend and keeps it there.

The backends decapsulate with the kernel's VXLAN device, and reply directly to the clients. Each
line of their file has a backend's id, address and MAC address, and optionally "drain". SIGHUP
reloads the file.
"""

import argparse
import hashlib
import signal
import sys
import time
from array import array
from pathlib import Path

from spare_interface import ip

import pyxdp_gossip as xg

DIRECTOR = 0  # This is the director's own host id. Those of the backends begin at 1.
BURST = 256
VXLAN_PORT, VNI = 4789, 7
# A packet gets one of these verdicts if its connection has no backend, or one that was removed.
NEEDS_BACKEND = ("passed_syn", "miss_no_flood")


class Backends:
    """The content of the backends' file."""

    def __init__(self, path: Path, interface: str, source: str) -> None:
        (link,) = ip(f"link show {interface}")
        self.templates: dict[int, xg.HeaderTemplate] = {}
        self.accepting: list[int] = []
        for line in path.read_text().splitlines():
            if not (words := line.partition("#")[0].split()):
                continue
            host = int(words[0]) if words[0].isdecimal() else DIRECTOR
            if not DIRECTOR < host <= 65000 or host in self.templates:
                raise ValueError(f"{path}: {line!r}: expected a unique id in 1..65000 first")
            if len(words) < 3 or words[3:] not in ([], ["drain"]):
                raise ValueError(f"{path}: {line!r}: expected ID ADDRESS MAC [drain]")
            self.templates[host] = xg.HeaderTemplate.build(
                source=source, source_mac=link["address"], mtu=link["mtu"],
                destination=words[1], destination_mac=words[2],
                encapsulation="vxlan", tunnel_port=VXLAN_PORT, vni=VNI, cookie=bytes(8),
            )  # fmt: skip
            if not words[3:]:
                self.accepting.append(host)
        if not self.accepting:
            raise ValueError(f"{path}: no backend accepts new connections")

    def choose(self, key: bytes) -> int:
        """Selects a backend by rendezvous hashing, so a restarted director selects the same one."""
        return max(self.accepting, key=lambda host: hashlib.sha256(key + host.to_bytes(2)).digest())


class Director:
    """Forwards bursts, and stores the backends of at most `limit` connections.

    Python never sees the packets of a connection that is in the table, and so cannot time them.
    Instead, `expire` begins an empty table. Each connection's next packet misses there, and brings
    its entry over from the previous table. The entries that stay behind were idle.
    """

    def __init__(self, service: xg.Service, backends: Backends, limit: int) -> None:
        self.service, self.backends, self.limit = service, backends, limit
        self.table = xg.SessionTable(service.vip.version, sessions=1)
        self.expire()

    def expire(self) -> None:
        """Forgets the connections that have sent nothing since the last call."""
        self.previous = old = self.table
        self.was_full = False
        self.table = xg.SessionTable(old.family, sessions=self.limit + BURST, owners=old.owners)
        self.use(self.backends)

    def use(self, backends: Backends) -> None:
        """Changes the backends. A connection stays with its own, unless that one was removed."""
        owners = self.table.owners
        tables = {family: xg.SessionTable(family, sessions=1, owners=owners) for family in (4, 6)}
        tables[self.table.family] = self.table
        self.backends = backends
        self.forwarder = xg.Forwarder.build(
            DIRECTOR, self.service, tables[4], tables[6], owners, backends.templates
        )

    def forward(self, socket: xg.XskSockets, places: memoryview) -> None:
        """Sends a received burst. Only the packets that miss the table need any Python code."""
        sent = self.forwarder.forward_in_place(socket.memory, places)
        socket.send_from(places[: 2 * sent])
        if missed := places[2 * sent :]:
            self.forward_missed(socket, missed)

    def forward_missed(self, socket: xg.XskSockets, places: memoryview) -> None:
        remaining = self.forwarder.remaining()
        keys = {key for verdict, key in remaining if key and verdict in NEEDS_BACKEND}
        over_limit = [key for key in keys if not self.assign(key)]
        sent = self.forwarder.forward_in_place(socket.memory, places)
        socket.send_from(places[: 2 * sent])
        for index, (verdict, _) in enumerate(self.forwarder.remaining(), sent):
            if verdict == "fragmented":
                offset, length = places[2 * index : 2 * index + 2]
                socket.send(self.forwarder.fragments(socket.memory[offset : offset + length]))
        # These connections are hashed again for each burst. So a SYN flood evicts no entry.
        for key in over_limit:
            self.table.remove(key)
        if over_limit and not self.was_full:
            self.was_full = True
            print("the table is full: a change of backends may break connections", file=sys.stderr)

    def assign(self, key: bytes) -> bool:
        """Puts a connection into the table, and returns whether the limit lets it stay there."""
        entry = self.table.get(key) or self.previous.get(key)
        self.previous.remove(key)
        if entry and entry.owner in self.backends.templates:
            self.table.put(key, entry.owner)
        else:
            self.table.put(key, self.backends.choose(key))
        return entry is not None or len(self.table) + len(self.previous) <= self.limit


def serve(options: argparse.Namespace) -> None:
    service = xg.Service.tcp(options.service)
    reloads: list[int] = []
    signal.signal(signal.SIGHUP, lambda number, _: reloads.append(number))
    places = memoryview(array("Q", bytes(16 * BURST)))

    def read_backends() -> Backends:
        return Backends(options.backends, options.interface, options.source)

    with xg.XskSockets.open(options.interface, tcp=service.port, address=service.vip) as socket:
        director = Director(service, read_backends(), options.connections)
        expired_at = time.monotonic()
        print("ready", flush=True)
        while True:
            count = socket.receive_into(places, timeout_s=0.1)
            director.forward(socket, places[: 2 * count])
            if time.monotonic() - expired_at > options.idle_s:
                director.expire()
                expired_at = time.monotonic()
            if reloads:
                reloads.clear()
                try:
                    director.use(read_backends())
                    print("reloaded", flush=True)
                except (OSError, ValueError) as error:
                    print(f"{error}; the backends are unchanged", file=sys.stderr)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("interface")
    parser.add_argument("source", help="this host's address, for the outer headers")
    parser.add_argument("service", help="VIP:PORT")
    parser.add_argument("backends", type=Path, help="the file that lists the backends")
    parser.add_argument("--connections", type=int, default=1_000_000, help="the table's limit")
    parser.add_argument("--idle-s", type=float, default=300, help="keep idle entries this long")
    options = parser.parse_args()
    if not (0 <= options.connections <= 100_000_000 and options.idle_s > 0):
        parser.error("--connections must be 0 to 100 million, and --idle-s above 0")
    try:
        serve(options)
    except KeyboardInterrupt:
        pass
    except (xg.HostError, OSError, ValueError) as error:
        parser.error(str(error))
