# SPDX-License-Identifier: BSD-2-Clause
"""Two servers on AF_XDP, each for one host of a POP. Both print "ready" when they listen.

The "proxy" is examples/proxy.py, in front of a backend whose replies name the host. "aioquic" is
aioquic's HTTP/3 server beside the datagram servers of `servers.py`. It claims no session, and one
assignment in `serve_aioquic` moves it to AF_XDP.

Run as `python -m tests.box.situations.traffic.xdp_servers proxy|aioquic CONFIG VIP [OPTION...]`.
"""

from __future__ import annotations

import argparse
import asyncio
import runpy
import socket
import sys
import threading
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pyxdp_gossip as xg
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.http3.server import listen
from tests.box.situations.traffic.servers import HTTP3_PORT, response_of, serve_datagrams
from tools.paths import ROOT


async def serve_aioquic(path: str, vip: str, has_node: bool, is_ordinary: bool) -> None:
    """Serves until the process is interrupted."""
    host = xg.Config.load(path).host.id
    async with xg.Node(path) if has_node else nullcontext():
        if not is_ordinary:
            asyncio.get_running_loop().create_datagram_endpoint = xg.create_datagram_endpoint
        with TemporaryDirectory() as folder:
            write_certificate(Path(folder))
            await listen(vip, HTTP3_PORT, host, Path(folder))
        await serve_datagrams(vip, response_of(str(host), b""))
        print("ready", flush=True)
        await asyncio.Event().wait()


def no_node(path: str) -> nullcontext[SimpleNamespace]:
    """Stands in for the proxy's `Node` in a play without agents."""
    return nullcontext(SimpleNamespace(config=xg.Config.load(path), wait=asyncio.sleep))


def serve_backend(backend: socket.socket, reply: bytes) -> None:
    while True:
        backend.sendto(reply, backend.recvfrom(1)[1])


def serve_proxy(path: str, vip: str, has_node: bool) -> None:
    """Runs the example until the process is interrupted. The backend has the VIP's family."""
    is_ipv6 = ":" in vip
    backend = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
    backend.bind(("::1" if is_ipv6 else "127.0.0.1", names.BACKEND_PORT))
    reply = response_of(str(xg.Config.load(path).host.id), b"")
    threading.Thread(target=serve_backend, args=(backend, reply), daemon=True).start()
    if not has_node:
        xg.Node = no_node
    endpoint = "[{}]:{}" if is_ipv6 else "{}:{}"
    front = endpoint.format(vip, names.VIP_PORT)
    sys.argv[1:] = path, front, endpoint.format(*backend.getsockname())
    runpy.run_path(str(ROOT / "examples/proxy.py"), run_name="__main__")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=("proxy", "aioquic"))
    parser.add_argument("config")
    parser.add_argument("vip")
    parser.add_argument("--node", action="store_true", help="Run a Node in this process.")
    parser.add_argument("--ordinary", action="store_true", help="Keep aioquic off AF_XDP.")
    parser.add_argument("--mode", help="Force this mode of AF_XDP.")
    given = parser.parse_args()
    if given.mode:
        xg.create_datagram_endpoint = partial(xg.create_datagram_endpoint, mode=given.mode)
    if given.kind == "proxy":
        serve_proxy(given.config, given.vip, given.node)
    else:
        with suppress(KeyboardInterrupt):
            asyncio.run(serve_aioquic(given.config, given.vip, given.node, given.ordinary))


if __name__ == "__main__":
    main()
