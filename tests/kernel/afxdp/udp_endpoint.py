# SPDX-License-Identifier: BSD-2-Clause
"""Drives an endpoint of `create_datagram_endpoint` from a synchronous test."""

import asyncio

import pyxdp_gossip as xg
from tests.waiting import wait_for


class Endpoint(asyncio.DatagramProtocol):
    """A dual-stack endpoint. With `is_control`, it is asyncio's own."""

    def __init__(self, link, port=7, *, is_control=False, **options):
        self.port, self._loop, self.received, self.errors = port, asyncio.new_event_loop(), [], []
        create = self._loop.create_datagram_endpoint if is_control else xg.create_datagram_endpoint
        opening = create(lambda: self, ("::", port), **options)
        self.transport, _ = link.server.run(self._loop.run_until_complete, opening)
        self.socket = self.transport.get_extra_info("socket")

    def datagram_received(self, data, addr):
        self.received.append((data, addr))

    def error_received(self, exc):
        self.errors.append(exc.errno)

    def turn(self):
        """Runs the loop briefly, and returns the datagrams that have not been taken yet."""
        self._loop.run_until_complete(asyncio.sleep(0))
        return self.received

    def receive(self):
        wait_for(self.turn, "a datagram", poll_s=0)
        self.received.sort(
            key=lambda datagram: datagram[0] == b"marker"
        )  # Flows may overtake each other.
        payload, self._sender = self.received.pop(0)
        return payload, self._sender[0].removeprefix("::ffff:"), self._sender[1]

    def reply(self, payload):
        self.transport.sendto(payload, self._sender)
        self.turn()

    def close(self):
        self.transport.abort()
        self.turn()
        self._loop.close()
