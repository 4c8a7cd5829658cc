# SPDX-License-Identifier: BSD-2-Clause
"""Fills a host's tables with entries that have nothing to do with its services."""

from __future__ import annotations

from typing import Final

RELAY: Final = """
import resource, signal, socket, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(4000)]
for port, one in enumerate(sockets, 10_000):
    one.bind((sys.argv[1], port))
signal.pause()
"""
"""A program that binds UDP sockets to the address in its argument, as a media relay does."""
# Unlike a command for a chain, this one does not make `nft` read all chains.
CHANGE: Final = "nft add table ip changing ; delete table ip changing"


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
