# SPDX-License-Identifier: BSD-2-Clause
"""Tests which clients examples/proxy.py forgets."""

import asyncio
import runpy
import socket

from pyxdp_gossip import Service
from tools.paths import ROOT


def test_one_time_clients_make_room_first_and_idle_ones_expire():
    Proxy = runpy.run_path(str(ROOT / "examples/proxy.py"))["Proxy"]  # noqa: N806
    Proxy.admit.__globals__["CLIENTS_MAX"] = 3

    async def main():
        proxy = Proxy(Service.udp(backend.getsockname()))
        for client in ("steady", "steady", *range(50)):
            proxy.datagram_received(b"?", client)
        assert list(proxy.upstreams) == ["steady", 48, 49]
        sockets = list(proxy.upstreams.values())
        proxy.forget_idle()
        proxy.datagram_received(b"?", 49)
        proxy.forget_idle()
        assert list(proxy.upstreams) == [49]
        proxy.forget_idle()
        assert [sock.fileno() for sock in sockets] == [-1] * 3
        assert (proxy.one_time, proxy.active) == ({}, set())

    with socket.socket(type=socket.SOCK_DGRAM) as backend:
        backend.bind(("127.0.0.1", 0))
        asyncio.run(main())
