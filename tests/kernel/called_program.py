# SPDX-License-Identifier: BSD-2-Clause
"""Finds the XDP program that a host's entry program tail-calls."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from pyxdp_gossip.bpf.libbpf import BpfMap
from pyxdp_gossip.dataplane.programs.entry import CALLED, array_pins


def called_program(pins: Path) -> int:
    """Returns the id of the program in the pinned array of a host's first interface."""
    array = BpfMap.pinned(array_pins(pins)[0])
    try:
        found = array.lookup(CALLED)
    finally:
        os.close(array.fd)
    assert found, "the array is empty"
    return int.from_bytes(found, sys.byteorder)
