# SPDX-License-Identifier: BSD-2-Clause
"""Sends packets and prints the rate: `generate.py INTERFACE COUNT [SIZE [MAC]]`."""

import sys
import time

import pyxdp_gossip as xg

HEAD = b"\x02\0\0\0\0\x01\x88\xb5"  # The source MAC, and IEEE 802's experimental EtherType.


def generate(interface: str, count: str, size: str = "60", mac: str = "ff:ff:ff:ff:ff:ff") -> None:
    head, length = bytes.fromhex(mac.replace(":", "")) + HEAD, int(size)
    packets = ((head + n.to_bytes(8)).ljust(length, b"\0")[:length] for n in range(int(count)))
    with xg.XskSocket.open(interface, receive=False) as socket:
        start = time.perf_counter()
        sent = socket.send(packets)
        rate = sent / (time.perf_counter() - start)
        print(f"{sent} packets, {rate:,.0f} per second, {socket.mode}")


try:
    generate(*sys.argv[1:])
except (KeyboardInterrupt, TypeError, ValueError, xg.HostError) as error:
    print(f"{error}\nusage: generate.py INTERFACE COUNT [SIZE [MAC]]", file=sys.stderr)
    sys.exit(2)
