# SPDX-License-Identifier: BSD-2-Clause
"""Inspects a host of a box: its problems, its tc filters, and the release that its agent runs."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from pyxdp_gossip.popbox import Box
from tests.box.control import request
from tests.released import build


def problems(box: Box, host: int) -> dict[str, Any]:
    """Returns the problems that a host's `status` reports, keyed by code."""
    found = request(box, host, "status")["problems"]
    return {problem["code"]: problem for problem in found}


def has_assess_filter(box: Box, host: int, direction: str = "egress") -> bool:
    command = ["tc", "filter", "show", "dev", "eth0", direction]
    shown = box.run_in(box.host_namespace(host), command)
    return "xg_resets" in shown or "xg_quic_clients" in shown


def runs_release(box: Box, host: int, release: str = build.FIRST) -> bool:
    """Returns whether the agent's process has mapped the extension of the released version."""
    process = box.agent(host).process
    assert process is not None
    return f"{build.folder_of(release).resolve()}/" in Path(f"/proc/{process.pid}/maps").read_text()
