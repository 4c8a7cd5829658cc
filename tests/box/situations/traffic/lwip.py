# SPDX-License-Identifier: BSD-2-Clause
"""Wraps connections of Debian's lwIP stack as sockets. Each is a process behind a tun device."""

from __future__ import annotations

import socket
import subprocess
from functools import cache
from ipaddress import ip_network
from pathlib import Path
from typing import Final

from pyxdp_gossip.popbox import names
from tests import c_programs
from tools import needs

SOURCE: Final = Path(__file__).with_name("lwip_relay.c")
NETWORK: Final = ip_network("192.0.2.0/24")
"""The lwIP clients' subnet, routed by the clients' namespace. Client n has the n-th address."""
EXIT_RESET: Final = 3


@cache
def relay_program() -> Path:
    """Returns the path of `lwip_relay`, which is built once for all processes."""
    needs.require("lwip", "tun")
    command = ["gcc", *c_programs.OPTIMIZED, "-isystem", "/usr/include/lwip", str(SOURCE)]
    return c_programs.made_once(
        c_programs.CACHE / "lwip_relay",
        SOURCE.read_bytes(),
        lambda target: subprocess.run([*command, "-llwip", "-o", target], check=True),
    )


@cache
def _device(number: int) -> str:
    name = f"lwip{number}"
    lines = f"tuntap add {name} mode tun\nlink set {name} up\n"
    lines += f"route add {NETWORK[number]} dev {name}\n"
    subprocess.run(["ip", "-batch", "-"], input=lines, text=True, check=True)
    return name


class LwipSocket:
    """An lwIP connection with the subset of the socket interface that the clients use."""

    def __init__(self, number: int, port: int) -> None:
        self._socket, other_end = socket.socketpair()
        words = (_device(number), NETWORK[number], port, names.VIP4, names.VIP_PORT)
        with other_end:
            self._relay = subprocess.Popen(
                [relay_program(), *map(str, words)], stdin=other_end, stdout=other_end
            )

    def settimeout(self, seconds: float) -> None:
        self._socket.settimeout(seconds)

    def sendall(self, data: bytes) -> None:
        try:
            self._socket.sendall(data)
        except BrokenPipeError:
            raise self._end() from None

    def recv(self, size: int) -> bytes:
        try:
            data = self._socket.recv(size)
        except ConnectionResetError:
            data = b""
        if not data:
            raise self._end()
        return data

    def _end(self) -> OSError:
        return ConnectionResetError() if self._relay.wait() == EXIT_RESET else OSError("closed")

    def close(self) -> None:
        """Kills the stack without sending anything, as if the device had lost power."""
        self._relay.kill()
        self._relay.wait()
        self._socket.close()
