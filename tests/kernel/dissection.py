# SPDX-License-Identifier: BSD-2-Clause
"""Writes frames to a capture file, and dissects them with tshark."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

LINK_ETHERNET, LINK_RAW = 1, 101  # These are LINKTYPE_ values of the pcap format.
FRAME_MAX = 65_535
GOOD, NOT_THERE = "1", "3"  # These are values of tshark's `checksum.status`.


def write_capture(path: Path, frames: list[bytes], link: int = LINK_ETHERNET) -> None:
    """Writes the frames in the classic little-endian pcap format, with zero timestamps."""
    head = struct.pack("<IHHiIII", 0xA1B2C3D4, 2, 4, 0, 0, FRAME_MAX, link)
    rows = (struct.pack("<IIII", 0, 0, len(frame), len(frame)) + frame for frame in frames)
    path.write_bytes(head + b"".join(rows))


def dissect(path: Path, *names: str) -> list[dict[str, str]]:
    """Returns these fields of every frame as tshark reads them, with "" for a missing field."""
    command = ["tshark", "-n", "-r", str(path), "-T", "fields", "-E", "separator=|"]
    for option in ("ip.check_checksum", "udp.check_checksum", "tcp.check_checksum"):
        command += ["-o", f"{option}:TRUE"]
    for name in names:
        command += ["-e", name]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    return [dict(zip(names, line.split("|"), strict=True)) for line in lines]
