# SPDX-License-Identifier: BSD-2-Clause
"""Opens the connections without which a host returns the forwarded SYNs of the golden packets."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from itertools import product
from typing import Final

from bench.packet.own_sockets import TCP_REPAIR
from tests.golden.world import CLIENTS, PORT, VIPS, State
from tests.kernel.namespaces import Namespace

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
MIN_TTL: Final = {4: (socket.IPPROTO_IP, 21), 6: (socket.IPPROTO_IPV6, 73)}  # linux/in.h, in6.h


@contextmanager
def earlier_connections(namespace: Namespace) -> Iterator[None]:
    """Gives the host an established socket for each client whose SYN is a golden packet.

    In repair mode, neither connect() nor close() sends a packet (tcp_connect() and __tcp_close() in
    net/ipv4/). The minimum TTL makes the socket drop a SYN, because the client's kernel would reset
    it after a challenge ACK.
    """
    with ExitStack() as stack:
        for family, state in product(FAMILIES, (State.ABSENT, State.OWN)):
            sock = stack.enter_context(namespace.run(socket.socket, FAMILIES[family]))
            sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)  # The VIP may be gone.
            sock.setsockopt(*MIN_TTL[family], 255)
            sock.bind((str(VIPS[family]), PORT))
            sock.connect((str(CLIENTS[family]), state.client_port))
        yield


def sockets_for(namespace: Namespace, verdict: str) -> AbstractContextManager[None]:
    """Opens the sockets that a golden packet with this verdict assumes. Most assume none."""
    is_decapsulated_syn = verdict in ("delivered_syn", "tunnel_ecn_dropped")
    return earlier_connections(namespace) if is_decapsulated_syn else nullcontext()
