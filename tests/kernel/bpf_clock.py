# SPDX-License-Identifier: BSD-2-Clause
"""Gives the BPF programs a clock that moves only when the test moves it.

The programs are copies of the package's objects, in which each read of the clock
(csrc/bpf/lib/clock.h) is replaced with a load from a map. That needs no compiler.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.units import NS_PER_S
from tests import bpf_builds
from tests.pool import lending

START_NS: Final = 86_400 * NS_PER_S
SYS_BPF: Final = {"x86_64": 321, "aarch64": 280}
MAP_CREATE, MAP_TYPE_ARRAY, PSEUDO_MAP_VALUE = 0, 2, 2
SHF_EXECINSTR: Final = 4
KTIME_GET_NS, JIFFIES64, KTIME_GET_COARSE_NS = 5, 118, 160  # BPF_FUNC_*
CALL, JUMP, LOAD_IMMEDIATE, LOAD_U64 = 0x85, 0x05, 0x18, 0x79


def instruction(opcode: int, immediate: int = 0, source: int = 0) -> bytes:
    """Encodes a BPF instruction whose destination is r0 (RFC 9669 section 3)."""
    return struct.pack("<BBhi", opcode, source << 4, 0, immediate)


CALLS: Final = (instruction(CALL, KTIME_GET_NS), instruction(CALL, KTIME_GET_COARSE_NS))
NO_OPS: Final = instruction(JUMP) * 2


def code_sections(elf: bytes) -> Iterator[slice]:
    """Yields the parts of a BPF object that hold instructions."""
    headers_at, header_len, count = struct.unpack_from("<40xQ10xHH", elf)
    for number in range(count):
        flags, start, length = struct.unpack_from("<8xQ8xQQ", elf, headers_at + number * header_len)
        if flags & SHF_EXECINSTR:
            yield slice(start, start + length)


def _with_clock(elf: bytes, map_fd: int) -> bytearray:
    """Returns a copy of a BPF object that reads the time from a map."""
    address = instruction(LOAD_IMMEDIATE, map_fd, PSEUDO_MAP_VALUE) + instruction(0)
    replacements = {call + NO_OPS: address + instruction(LOAD_U64) for call in CALLS}
    # Each read finds a new jiffy, so that cached_coarse_ns() follows the test's clock at once.
    replacements[instruction(CALL, JIFFIES64)] = instruction(CALL, KTIME_GET_NS)
    copy = bytearray(elf)
    for section in code_sections(elf):
        for old, new in replacements.items():
            copy[section] = copy[section].replace(old, new)
    return copy


def _create_map() -> libbpf.BpfMap:
    """Creates an array with one 64-bit value."""
    attributes = struct.pack("=4I", MAP_TYPE_ARRAY, 4, 8, 1)
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    fd = syscall(SYS_BPF[platform.machine()], MAP_CREATE, attributes, len(attributes))
    assert fd >= 0, os.strerror(ctypes.get_errno())
    return libbpf.BpfMap("clock", fd, max_entries=1, value_size=8)


class FrozenClock:
    """The monotonic time, both precise and coarse, of the programs loaded under `installed`."""

    def __init__(self) -> None:
        self._map = _create_map()
        self.set(START_NS)

    def set(self, now_ns: int) -> None:
        self.now_ns = now_ns
        self._map.update(bytes(4), struct.pack("=Q", now_ns))

    def advance(self, seconds: float) -> None:
        self.set(self.now_ns + round(seconds * NS_PER_S))

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Makes the objects that are loaded meanwhile read this clock for as long as they exist."""
        with TemporaryDirectory() as folder:
            copies = {}
            for path in libbpf.OBJECT_DIR.glob("*.bpf.o"):
                copy = copies[path.name.removesuffix(".bpf.o")] = Path(folder, path.name)
                copy.write_bytes(_with_clock(path.read_bytes(), self._map.fd))
            with lending.with_clock(self._map, libbpf.OBJECT_DIR), bpf_builds.substituted(copies):
                yield
        self.set(self.now_ns)  # The map may now be that of a lent copy.

    def close(self) -> None:
        os.close(self._map.fd)
