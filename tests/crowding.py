# SPDX-License-Identifier: BSD-2-Clause
"""Fills a host's tables with entries that have nothing to do with its services."""

from __future__ import annotations

import socket
import time
from typing import Final

from pyxdp_gossip.linux.netlink.conntrack import FAMILY, NETLINK_NETFILTER
from pyxdp_gossip.linux.netlink.messages import build_request, text
from pyxdp_gossip.linux.netlink.nat_rules import TABLE_NAME
from pyxdp_gossip.linux.netlink.socket import NLM_F_ACK, NetlinkSocket

RELAY: Final = """
import resource, signal, socket, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(4000)]
for port, sock in enumerate(sockets, 10_000):
    sock.bind((sys.argv[1], port))
signal.pause()
"""
"""A program that binds UDP sockets to the address in its argument, as a media relay does."""
NFTABLES, BATCH_BEGIN, BATCH_END = 10, 16, 17  # These are from linux/netfilter/nfnetlink.h.
NEWTABLE, DELTABLE = NFTABLES << 8 | 0, NFTABLES << 8 | 2
CHANGE_INTERVAL_S: Final = 2


def change_ruleset() -> None:
    """Adds and deletes a table. `nft` would first read all chains, which takes seconds."""
    batch, name = bytes(2) + NFTABLES.to_bytes(2), {TABLE_NAME: text("changing")}
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        netlink.request(
            build_request(BATCH_BEGIN, 0, batch)
            + build_request(NEWTABLE, 0, FAMILY.pack(socket.AF_INET), name)
            + build_request(DELTABLE, NLM_F_ACK, FAMILY.pack(socket.AF_INET), name)
            + build_request(BATCH_END, 0, batch)
        )


def keep_changing_ruleset() -> None:
    """Changes the ruleset as often as kube-proxy does in a busy cluster, and never returns."""
    while True:
        time.sleep(CHANGE_INTERVAL_S)
        change_ruleset()


def chains(count: int) -> str:
    """Returns the input of `nft -f` for empty chains, of which kube-proxy has one per endpoint."""
    return "add table ip crowd\n" + "".join(f"add chain ip crowd c{n}\n" for n in range(count))


def links(count: int) -> str:
    """Returns the input of `ip -batch` for veth pairs that are down, but have addresses."""
    return "".join(
        f"link add crowd{n} type veth peer name guest{n}\n"
        f"addr add 198.18.{n // 256}.{n % 256}/32 dev crowd{n}\n"
        f"addr add 2001:2::{n + 1:x}/128 dev crowd{n} noprefixroute\n"
        for n in range(count)
    )


if __name__ == "__main__":
    keep_changing_ruleset()
