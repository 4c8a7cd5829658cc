# SPDX-License-Identifier: BSD-2-Clause
"""Times lookups in a session table. It needs no privileges."""

import argparse
import random
import time
from ipaddress import IPv4Address

import pyxdp_gossip as xg

BURST = 64  # The number of keys in a call. The data path also looks up a whole burst at once.
ROUNDS = 2000
KEY_SIZE = 8  # An IPv4 session's key has this many bytes.
FIRST_CLIENT = IPv4Address("10.0.0.0")
SERVICE = "198.51.100.1:443"
OWNER = 7

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("sessions", type=int, nargs="?", default=100_000)
count = parser.parse_args().sessions

sessions = (f"{FIRST_CLIENT + number}:51000 -> {SERVICE}" for number in range(count))
packed_keys = xg.session_keys(sessions, SERVICE)
table = xg.SessionTable(sessions=count)
table.put_burst(packed_keys, OWNER)

keys = [packed_keys[at : at + KEY_SIZE] for at in range(0, len(packed_keys), KEY_SIZE)]
bursts = [b"".join(random.choices(keys, k=BURST)) for _ in range(ROUNDS)]
start = time.perf_counter()
for burst in bursts:
    owners = table.find_burst(burst)
elapsed_ns = (time.perf_counter() - start) * 1e9

assert list(owners) == [OWNER] * BURST
print(f"{elapsed_ns / (ROUNDS * BURST):.1f} ns per lookup among {count:,} sessions")
