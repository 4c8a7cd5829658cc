# SPDX-License-Identifier: BSD-2-Clause
"""Echoes one UDP port with AF_XDP; the host keeps the rest: `respond.py INTERFACE PORT`."""

import sys
from contextlib import suppress

import pyxdp_gossip as xg

if len(sys.argv) != 3:
    sys.exit(__doc__)
with suppress(KeyboardInterrupt), xg.UdpSocket.open(sys.argv[1], int(sys.argv[2])) as server:
    print("ready", flush=True)
    for burst in server.bursts():
        server.reply(burst, [datagram.payload for datagram in burst])
