# SPDX-License-Identifier: BSD-2-Clause
"""Captures the hosts' SYN-ACKs and resets, to show which host accepted or reset a connection.

The capture is made by tcpdump on the router.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyxdp_gossip.popbox import names
from tests.box.situations.runner.stage import Stage

LOG: Final = "answers"
SYN_OR_RST: Final = 6
FILTER: Final = (
    f"(src host {names.VIP4} and tcp[13] & {SYN_OR_RST} != 0) or "
    f"(src host {names.VIP6} and ip6[6] == 6 and ip6[53] & {SYN_OR_RST} != 0)"
)
TCPDUMP: Final = ["tcpdump", "-i", names.BRIDGE, "-e", "-n", "-tt", "-l", "-s", "100", FILTER]
LINE: Final = re.compile(r"([\d.]+) (\S+) > .*> \S+\.(\d+): Flags \[([^\]]*)\]")


@dataclass(frozen=True, slots=True)
class Answer:
    """A SYN-ACK or a reset from a host. `port` is the client's port, `at` is a `time.time()`."""

    at: float
    host: int
    port: int
    is_reset: bool


def record(stage: Stage) -> None:
    """Starts the capture. It must run before the first client connects."""
    process = stage.box.start_on_router(LOG, TCPDUMP)
    process.wait_until(lambda: "listening on" in process.log.read_text(), "capturing")


def read(log: Path, hosts: Iterable[int]) -> list[Answer]:
    """Parses the output of tcpdump, and returns the hosts' packets in chronological order."""
    by_mac = {names.host_address(host).mac: host for host in hosts}
    return [
        Answer(float(at), by_mac[mac], int(port), "R" in flags)
        for at, mac, port, flags in LINE.findall(log.read_text(errors="replace"))
        if mac in by_mac
    ]


def log_of(stage: Stage) -> Path:
    return stage.box.folder / f"rt-{LOG}.log"
