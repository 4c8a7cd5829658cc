# SPDX-License-Identifier: BSD-2-Clause
"""Times lookups in a session table, without privileges: `lookup.py [SESSIONS]`."""

import random
import sys
import time

import pyxdp_gossip as xg

BURST = 64  # Keys per call. The data path also looks up a whole burst at once.
ROUNDS = 2000
SERVICE = "198.51.100.1:443"

count = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
clients = (f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}:51000" for n in range(count))
keys = xg.session_keys((f"{client} -> {SERVICE}" for client in clients), SERVICE)
table = xg.SessionTable(sessions=count)
table.put_burst(keys, 7)  # Host 7 owns all sessions.
each = [keys[at : at + 8] for at in range(0, len(keys), 8)]
bursts = [b"".join(random.choices(each, k=BURST)) for _ in range(ROUNDS)]
start = time.perf_counter()
for burst in bursts:
    found = table.find_burst(burst)
spent = time.perf_counter() - start
assert list(found) == [7] * BURST
print(f"{spent / ROUNDS / BURST * 1e9:.1f} ns per lookup among {count:,} sessions")
