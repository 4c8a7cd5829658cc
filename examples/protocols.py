# SPDX-License-Identifier: BSD-2-Clause
"""Counts IPv4 packets by protocol, in bursts with NumPy: `protocols.py INTERFACE`, until Ctrl-C.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import sys
from contextlib import suppress

import numpy as np
from spare_interface import require_spare

import pyxdp_gossip as xg

if len(sys.argv) != 2:
    sys.exit("usage: protocols.py INTERFACE")
require_spare(sys.argv[1])
counts = np.zeros(256, np.int64)
places = np.empty((256, 2), np.int64)  # The offset and length of each packet of a burst.
with xg.XskSocket.open(sys.argv[1], queue=0) as socket, suppress(KeyboardInterrupt):
    memory = np.frombuffer(socket.memory, np.uint8)
    print("counting", flush=True)
    while count := socket.receive_into(places):
        headers = memory[places[:count, :1] + np.arange(34)]  # One row per packet.
        is_ipv4 = (headers[:, 12] == 8) & (headers[:, 13] == 0)
        counts += np.bincount(headers[is_ipv4, 23], minlength=256)
for protocol in np.flatnonzero(counts):
    print(f"protocol {protocol}: {counts[protocol]}")
