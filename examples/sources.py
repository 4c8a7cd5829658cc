# SPDX-License-Identifier: BSD-2-Clause
"""Counts the IPv4 packets of each source, on all queues, until Ctrl-C.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import argparse
from collections import Counter
from contextlib import suppress
from ipaddress import IPv4Address

from spare_interface import require_spare

import pyxdp_gossip as xg

IPV4 = b"\x08\x00"


def count_sources(interface: str) -> None:
    require_spare(interface)
    counts: Counter[bytes] = Counter()
    with xg.XskSockets.open(interface) as sockets, suppress(KeyboardInterrupt):
        print("counting", flush=True)
        for packet in sockets.packets():
            ether_type, source = bytes(packet[12:14]), bytes(packet[26:30])
            if ether_type == IPV4 and len(source) == 4:
                counts[source] += 1
    for source, count in counts.most_common(10):
        print(f"{IPv4Address(source)} {count}")


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
try:
    count_sources(parser.parse_args().interface)
except xg.HostError as error:
    parser.error(str(error))
