# SPDX-License-Identifier: BSD-2-Clause
"""Reads the types of a BPF object file (Documentation/bpf/btf.rst in the kernel)."""

from __future__ import annotations

import struct
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

from elftools.elf.elffile import ELFFile

# The kinds in the order of their numbers. Each has the format of what follows its header once, and
# of what follows for each member.
KINDS = (
    ("void", "", ""), ("int", "I", ""), ("pointer", "", ""), ("array", "III", ""),
    ("struct", "", "III"), ("union", "", "III"), ("enum", "", "Ii"), ("forward", "", ""),
    ("typedef", "", ""), ("volatile", "", ""), ("const", "", ""), ("restrict", "", ""),
    ("function", "", ""), ("prototype", "", "II"), ("variable", "I", ""), ("section", "", "III"),
    ("float", "", ""), ("declaration tag", "I", ""), ("type tag", "", ""), ("enum", "", "Iq"),
)  # fmt: skip


class BtfType(NamedTuple):
    kind: str
    name: str
    size_or_type: int
    extra: tuple[int, ...]  # For an array: the element's type, the index's type and the length.
    members: list[tuple]  # For a struct: name, type and offset. For an enum: name and value.


def read_types(path: Path) -> list[BtfType]:
    """Returns the types, indexed by their ids."""
    with path.open("rb") as file:
        data = ELFFile(file).get_section_by_name(".BTF").data()
    header_len, types_at, types_len, strings_at = struct.unpack_from("=4x4I", data)
    stream, strings = BytesIO(data[header_len + types_at :]), data[header_len + strings_at :]

    def read(layout: str) -> tuple[int, ...]:
        return struct.unpack(f"={layout}", stream.read(struct.calcsize(f"={layout}")))

    def string(offset: int) -> str:
        return strings[offset : strings.index(0, offset)].decode()

    types = [BtfType("void", "void", 0, (), [])]
    while stream.tell() < types_len:
        name, info, size_or_type = read("III")
        kind, extra, member = KINDS[info >> 24 & 0x1F]
        rows = [read(member) for _ in range(info & 0xFFFF) if member]
        members = [(string(row[0]), *row[1:]) for row in rows if kind != "section"]
        types.append(BtfType(kind, string(name), size_or_type, read(extra), members))
    return types
