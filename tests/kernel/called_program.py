# SPDX-License-Identifier: BSD-2-Clause
"""Finds the ids of a host's links and programs, also of the one that its entry tail-calls."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

from pyxdp_gossip.agent.dataplane.programs.entry import CALLED, array_pins
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, open_pin


def called_program(pins: Path) -> int:
    """Returns the id of the program in the pinned array of a host's first interface."""
    array = BpfMap.pinned(array_pins(pins)[0])
    try:
        found = array.lookup(CALLED)
    finally:
        os.close(array.fd)
    assert found, "the array is empty"
    return int.from_bytes(found, sys.byteorder)


def link_ids(pin: Path) -> dict[str, int]:
    """Returns `link_id` and `prog_id`. Ubuntu 24.04's `bpftool link show pinned` always fails."""
    fd = open_pin(pin, "cannot open the link")
    try:
        text = Path(f"/proc/self/fdinfo/{fd}").read_text()
    finally:
        os.close(fd)
    return {name: int(number) for name, number in re.findall(r"(\w+_id):\s+(\d+)", text)}
