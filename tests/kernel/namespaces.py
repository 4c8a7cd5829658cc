# SPDX-License-Identifier: BSD-2-Clause
"""Creates network namespaces for tests, and veth links between them."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from pyxdp_gossip.popbox.namespaces import Result, call_inside, create_namespaces
from tests.waiting import WAIT_TIMEOUT_S


def command(*words: str) -> str:
    """Runs a command that must succeed, and returns what it printed."""
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(words)}: {done.stderr.strip()}"
    return done.stdout


class Namespace:
    """One network namespace. Its `name` contains the process id of the test run."""

    def __init__(self, name: str) -> None:
        self.name = name
        create_namespaces(name)
        self.ip("link set lo up")

    def ip(self, words: str) -> str:
        """Runs `ip` in the namespace, and returns its output."""
        return command("ip", "-n", self.name, *words.split())

    def exec(self, words: str) -> str:
        """Runs a command in the namespace, and returns its output."""
        return command("ip", "netns", "exec", self.name, *words.split())

    def run(self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Calls `function` in a separate thread inside the namespace.

        The network namespace is a property of a thread, so the test's thread stays where it is.
        Sockets and netlink monitors created by the call stay in the namespace, and the test may
        use them afterwards.
        """
        return call_inside(self.name, function, *arguments)

    def remove(self) -> None:
        """Removes the namespace. It is safe to call this more than once."""
        subprocess.run(["ip", "netns", "del", self.name], capture_output=True, check=False)


def ping(namespace: Namespace, address: str) -> None:
    """Sends an ICMP echo request, and waits for the reply."""
    namespace.run(Path("/proc/sys/net/ipv4/ping_group_range").write_text, "0 0")
    kind = socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP
    with namespace.run(socket.socket, *kind) as sock:
        sock.settimeout(WAIT_TIMEOUT_S)
        sock.sendto(b"\x08" + bytes(7), (address, 0))
        assert sock.recv(64)[0] == 0


def connect(left: Namespace, left_device: str, right: Namespace, right_device: str) -> None:
    """Joins two namespaces with a veth pair that is up, without duplicate address detection."""
    left.ip(f"link add {left_device} type veth peer name {right_device} netns {right.name}")
    for namespace, device in ((left, left_device), (right, right_device)):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.accept_dad=0")
        namespace.ip(f"link set {device} up")
