# SPDX-License-Identifier: BSD-2-Clause
"""Counts the IPv4 packets of each source, on all queues: `sources.py INTERFACE`, until Ctrl-C.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import sys
from collections import Counter
from contextlib import suppress
from ipaddress import IPv4Address

from spare_interface import require_spare

import pyxdp_gossip as xg

if len(sys.argv) != 2:
    sys.exit("usage: sources.py INTERFACE")
require_spare(sys.argv[1])
counts: Counter[bytes] = Counter()
with xg.XskSockets.open(sys.argv[1]) as sockets, suppress(KeyboardInterrupt):
    print("counting", flush=True)
    for packet in sockets.packets():
        if bytes(packet[12:14]) == b"\x08\x00":  # IPv4
            counts[bytes(packet[26:30])] += 1
for source, count in counts.most_common(10):
    print(f"{IPv4Address(source)} {count}")
