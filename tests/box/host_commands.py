# SPDX-License-Identifier: BSD-2-Clause
"""Announces the hosts of a box that are ready, and sets their SYN cookie modes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from pyxdp_gossip.popbox.network import set_sysctls
from tests.box.lab import LabBox


@contextmanager
def announcer(box: LabBox) -> Iterator[None]:
    """Keeps the router's next hops equal to the hosts whose ready file exists."""
    ended = threading.Event()

    def announce() -> None:
        before: list[int] = []
        while not ended.wait(0.05):
            hosts = [host for host in box.live_hosts() if box.agent(host).ready.exists()]
            if hosts and hosts != before:
                box.set_next_hops(hosts)
                before = hosts

    thread = threading.Thread(target=announce)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def enable_mptcp(box: LabBox, host: int) -> None:
    """Enables MPTCP in a host's namespace. Some kernels have it off by default."""
    box.shell(host, set_sysctls([("mptcp/enabled", 1)]))


def set_tcp_syncookies(box: LabBox, host: int, value: int) -> None:
    """Sets a host's SYN cookie mode: 0 (never), 1 (when the backlog overflows) or 2 (always).

    All hosts share one cookie secret, because they share one kernel.
    """
    script = set_sysctls([("ipv4/tcp_syncookies", value)])
    box.shell(host, script)
