# SPDX-License-Identifier: BSD-2-Clause
"""Runs the clients of a mixed POP. Each result counts the hosts that answered, and the errors."""

import socket
import struct
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from tests.vm.mixed.server import REQUEST
from tests.vm.mixed.world import GUEST, PORT, VIP
from tests.vm.pair.world import POLL_S
from tests.waiting import wait_for

COUNT = 16  # The chance that one of two queues gets no client is 1 in 2^15.
PATIENCE_S = 100


def each(function, clients):
    def outcome(client):
        try:
            return function(client)
        except OSError as error:
            return type(error).__name__

    with ThreadPoolExecutor(len(clients)) as threads:
        return Counter(threads.map(outcome, clients))


def exchange(connection, upload=2000, download=100):
    connection.sendall(REQUEST.pack(upload, download) + bytes(upload))
    reply = b""
    while len(reply) < download:
        if not (part := connection.recv(download - len(reply))):
            raise ConnectionResetError
        reply += part
    return reply[0]


def ask(connections, **lengths):
    return each(lambda connection: exchange(connection, **lengths), connections)


def send_datagrams(senders, size, patience_s=PATIENCE_S):
    def send(sender):
        sender.settimeout(patience_s)
        sender.send(bytes(size))
        return sender.recv(1)[0]

    return each(send, senders)


@contextmanager
def connected(pop, address=VIP, patience_s=PATIENCE_S):
    """Yields new connections and the result of their first request. They end with a reset."""

    def first(connection):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.settimeout(patience_s)
        connection.connect((address, PORT))
        return exchange(connection, 0, 1)

    with ExitStack() as stack:
        made = [stack.enter_context(pop.client_socket()) for _ in range(COUNT)]
        yield made, each(first, made)


def new_connections(pop, **options):
    with connected(pop, **options) as (_, result):
        return result


def owners(pop, clients):
    """Returns the hosts that the guest's table has for these clients."""
    sessions = [
        "{} {}:{} -> {}:{}".format(
            "tcp" if client.type == socket.SOCK_STREAM else "udp", *client.getsockname(), VIP, PORT
        )
        for client in clients
    ]
    return set(pop.guest.ask("owners", sessions=sessions))


@contextmanager
def strays(pop, owner=1, via=GUEST, *, are_announced=True):
    """Yields connections of `owner`, which the router now sends to `via`."""
    pop.route(owner)
    with connected(pop) as (made, result):
        assert result == {owner: COUNT}
        if are_announced:
            wait_for(lambda: owners(pop, made) == {owner}, "the announcements", poll_s=POLL_S)
        pop.route(via)
        try:
            yield made
        finally:
            pop.route(owner)
