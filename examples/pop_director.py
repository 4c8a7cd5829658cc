# SPDX-License-Identifier: BSD-2-Clause
"""A layer-4 director whose backends are the POP's members: pop_director.py pop.toml."""

import sys
from array import array
from hashlib import blake2s

import pyxdp_gossip as xg

BURST = 256


def choose(key: bytes, backends: list[int]) -> int:
    """Selects a backend by rendezvous hashing, so that all directors select the same one."""
    return max(backends, key=lambda host: blake2s(key, salt=host.to_bytes(2)).digest())


places = memoryview(array("Q", bytes(16 * BURST)))
tables = {8: xg.SessionTable(4, sessions=BURST), 24: xg.SessionTable(6, sessions=BURST)}
with xg.Node(sys.argv[1]) as node:
    node.drain()  # This keeps other directors from selecting this host.
    known, chosen = node.forwarder(), node.forwarder(*tables.values())
    with known.open_sockets() as sockets:
        print("ready", flush=True)
        while True:
            backends = [host for host, state in node.members().items() if state == "alive"]
            while count := known.run(sockets, places):  # It returns 0 when the members change.
                keys = {key for _, key in known.remaining() if key and backends}
                for key in keys:
                    tables[len(key)].put(key, choose(key, backends))
                for at in range(0, 2 * count, 2):  # `forward_in_place` cannot cut a long segment.
                    if pieces := chosen.fragments(sockets.memory[places[at] :][: places[at + 1]]):
                        sockets.send(pieces)
                        places[at + 1] = 0
                sent = chosen.forward_in_place(sockets.memory, places[: 2 * count])
                for key in keys:  # The backend announces the connection, so no entry must stay.
                    tables[len(key)].remove(key)
                sockets.send_from(places[: 2 * sent])
