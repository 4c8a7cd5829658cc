# SPDX-License-Identifier: BSD-2-Clause
"""Runs an operator's commands on the hosts of a box, and announces the hosts that are ready."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.network import set_sysctls
from pyxdp_gossip.popbox.processes import python_command

COMMAND_S = 120.0


def command(box: Box, host: int, *words: str) -> subprocess.CompletedProcess[str]:
    """Runs `pyxdp-gossip WORDS` on a host."""
    argv = python_command("pyxdp_gossip", *words, "--config", str(box.agent(host).config))
    return subprocess.run(
        [*in_namespace(box.host_namespace(host)), *argv],
        capture_output=True, text=True, check=False, timeout=COMMAND_S,
    )  # fmt: skip


def done(box: Box, host: int, *words: str) -> str:
    ran = command(box, host, *words)
    assert ran.returncode == 0, ran.stderr + ran.stdout
    return ran.stdout


@contextmanager
def announcer(box: Box) -> Iterator[None]:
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


def set_tcp_syncookies(box: Box, host: int, value: int) -> None:
    """Sets a host's SYN cookie mode: 0 (never), 1 (when the backlog overflows) or 2 (always).

    All hosts share one cookie secret, because they share one kernel.
    """
    script = set_sysctls([("ipv4/tcp_syncookies", value)])
    box.run_in(box.host_namespace(host), ["sh", "-e", "-s"], script)
