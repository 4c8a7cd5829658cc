# SPDX-License-Identifier: BSD-2-Clause
"""Parses hex dumps with offsets, as printed by tcpdump, tshark, Wireshark, xxd, hexdump and od.

The hard part is that the ASCII column after a row's bytes can look like more hex digits. The parser
first collects everything that looks like a byte, and then trims each row to its real length.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from pyxdp_gossip.errors import ConfigError

FRAME_MAX: Final = 65535 + 22  # The longest IP packet, plus an Ethernet header and two VLAN tags.
LINE: Final = re.compile(
    r" *(?P<offset>(?P<prefix>0x)?[0-9a-fA-F]{3,8})(?P<colon>:?)(?P<rest>(?: .*)?)"
)
GROUP: Final = re.compile(r"(?:[0-9a-fA-F]{2}){1,2}")
REPEATED: Final = "*"  # hexdump and od print this in place of rows that repeat the previous row.
OCTAL_OFFSET_DIGITS: Final = 7  # An offset with this many digits comes from od, and is octal.
WORDS: Final = re.compile(r"^ *0{6,7} +(?![0-9a-fA-F]{2}(?: |$))\S", re.M)
# tshark prints such a heading above reassembled or decrypted data, which is not a frame.
OTHER_BUFFER: Final = re.compile(r"(?!Frame )\S.* \(\d+ bytes\):")
# A row may have a wide gap after this many bytes. Any other wide gap starts the ASCII column.
GAP_AFTER: Final = 8


class Row(NamedTuple):
    """One line of a dump.

    Attributes:
        offset: The offset as it is written.
        position: The numeric value of the offset.
        is_marked: Whether the offset has a `0x` or a colon, and so cannot be mistaken for data.
        group: The number of hex digits in the first group of bytes. It is 0 for a final line that
            has only an offset, which is the dump's total length.
        data: Everything that looks like bytes, which may include part of the ASCII column.
        ends: For each byte, the text column at which its hex digits end.
        is_repeated: Whether repetitions of the previous row were omitted before this row.
    """

    offset: str
    position: int
    is_marked: bool
    group: int
    data: bytes
    ends: tuple[int, ...]
    is_repeated: bool


def frames_of_dump(text: str) -> list[bytes] | None:
    """Returns the frames of a dump, or None if the text is not a dump. Offset 0 starts a frame.

    Args:
        text: The input, whose only whitespace is spaces and newlines.

    Raises:
        ConfigError: A row is missing, or the dump shows multi-byte words, whose byte order is
            unknown.
    """
    if WORDS.search(text):
        raise ConfigError("the dump shows multi-byte words instead of bytes; use `hexdump -C`")
    rows = list(_rows(text))
    if not rows or not _has_offsets(rows):
        return None
    if rows[0].position:
        raise ConfigError(f"the dump begins at offset {rows[0].offset}: its first rows are missing")
    begins = [number for number, row in enumerate(rows) if row.position == 0]
    return [
        _frame(rows[begin:end]) for begin, end in zip(begins, [*begins[1:], len(rows)], strict=True)
    ]


def _rows(text: str) -> Iterator[Row]:
    is_repeated = is_other = False
    for line in map(str.rstrip, text.splitlines()):
        if not line or line.startswith("Frame "):
            is_other = False
        elif OTHER_BUFFER.fullmatch(line):
            is_other = True
        elif line == REPEATED:
            is_repeated = True
        elif not is_other and (row := _row(line, is_repeated)):
            yield row
            is_repeated = False


def _row(line: str, is_repeated: bool) -> Row | None:
    """Parses one row. Returns None for a line of other text, even if it starts with a number."""
    found = LINE.fullmatch(line)
    if not found:
        return None
    data, ends, group = bytearray(), list[int](), 0
    for token in re.compile(r"\S+").finditer(line, found.start("rest")):
        if not GROUP.fullmatch(token[0]):
            break
        group = group or len(token[0])
        data += bytes.fromhex(token[0])
        ends += range(token.start() + 2, token.end() + 1, 2)
    offset, is_marked = found["offset"], bool(found["prefix"] or found["colon"])
    if not data and (found["rest"] or len(offset) < OCTAL_OFFSET_DIGITS):
        return None
    is_octal = (
        len(offset) == OCTAL_OFFSET_DIGITS and not is_marked and re.fullmatch("[0-7]+", offset)
    )
    position = int(offset, 8 if is_octal else 16)
    return Row(offset, position, is_marked, group, bytes(data), tuple(ends), is_repeated)


def _has_offsets(rows: Sequence[Row]) -> bool:
    """Returns whether the first column holds offsets rather than data bytes.

    The column holds offsets if its first value has a `0x` or a colon, or differs in width from the
    groups of bytes. It also holds offsets if its values increase by the length of each row.
    """
    first = rows[0]
    if not first.group:
        return False
    if first.is_marked or first.group != len(first.offset):
        return True
    return len(rows) > 1 and all(
        after.position in (0, row.position + len(row.data)) for row, after in pairwise(rows)
    )


def _frame(rows: Sequence[Row]) -> bytes:
    """Joins the rows of one frame.

    The length of a row is the difference between its offset and the next row's offset. The last
    row has no next offset, so it is cut off at the text column where the earlier rows' bytes end.
    """
    frame = last = b""
    width = 0
    for row, after in zip(rows, [*rows[1:], None], strict=True):
        if row.position > FRAME_MAX:
            raise ConfigError(
                f"the dump reaches offset {row.offset}, expected a frame of 1 to {FRAME_MAX} bytes"
            )
        if row.is_repeated and last:
            missing = max(0, row.position - len(frame))
            frame += (last * (missing // len(last) + 1))[:missing]
        if row.position != len(frame):
            raise ConfigError(
                f"the dump has {len(frame)} bytes before offset {row.offset}: a row is missing or "
                "incomplete"
            )
        is_followed = after is not None and not after.is_repeated
        size = after.position - row.position if after and is_followed else _size(row, width)
        last = row.data[: max(size, 0)]
        width = max(width, *row.ends[: len(last)], 0)
        frame += last
    return frame


def _size(row: Row, width: int) -> int:
    """Returns the number of bytes in a row, for use when the next offset cannot give its length.

    This applies to the last row of a frame, and to a row that is followed by omitted repetitions.

    Args:
        width: The text column at which the earlier rows' bytes end, or 0 for the first row.
    """
    if width:
        return sum(end <= width for end in row.ends)
    for count, (end, after) in enumerate(pairwise(row.ends), 1):
        if after - end > 3 and count != GAP_AFTER:
            return count
    return len(row.data)
