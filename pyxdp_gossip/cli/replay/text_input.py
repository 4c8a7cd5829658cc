# SPDX-License-Identifier: BSD-2-Clause
"""Parses pasted packets: hex digits, hex dumps, C arrays, escaped strings and base64."""

from __future__ import annotations

import base64
import re
from typing import Final

from pyxdp_gossip.cli.replay.hex_dump import FRAME_MAX, frames_of_dump
from pyxdp_gossip.cli.replay.link_layers import IPV4, IPV6, NO_ADDRESSES
from pyxdp_gossip.errors import ConfigError

# Matches whitespace other than a newline, including the no-break and narrow spaces of web pages.
BLANKS: Final = re.compile(r"[^\S\n]")
# Matches invisible characters: the byte-order mark, the zero-width characters and the soft hyphen.
INVISIBLE: Final = re.compile("[\ufeff\u200b-\u200d\u2060\u00ad]")
SEPARATORS: Final = re.compile(r"[\s:.-]+")
# The group matches a comment that never ends, so that the rest of the text is scanned only once.
COMMENT: Final = re.compile(r"/\*.*?\*/|//[^\n]*|(/\*.*)", re.S)
ARRAY: Final = re.compile(r"\{([^{}]*)\}")
ARRAY_BYTE: Final = re.compile(r"0x([0-9a-fA-F]{1,2})(?![0-9a-fA-F])")
# The first group matches an escape outside a string, so that an escaped quote begins no string.
STRING: Final = re.compile(r"""(\\.)|"((?:[^"\\]+|\\.)*+)"|'((?:[^'\\]+|\\.)*+)'""", re.S)
BASE64: Final = re.compile(r"[A-Za-z0-9+/]{20,}={0,2}")
ETHERNET: Final = {4: NO_ADDRESSES + IPV4, 6: NO_ADDRESSES + IPV6}
TYPES: Final = (IPV4, IPV6, b"\x81\x00", b"\x88\xa8")


def frames_of(text: str) -> list[bytes]:
    """Parses a text into Ethernet frames.

    A bare IP packet gets an Ethernet header whose MAC addresses are zero.

    Raises:
        ConfigError: The text contains no frame, or a frame is too long or incomplete.
    """
    text = BLANKS.sub(" ", INVISIBLE.sub("", text))
    frames = frames_of_dump(text) or _without_offsets(text)
    for frame in frames:
        if not 0 < len(frame) <= FRAME_MAX:
            raise ConfigError(f"the frame has {len(frame)} bytes, expected 1 to {FRAME_MAX}")
    return [_with_ethernet(frame) for frame in frames]


def _without_offsets(text: str) -> list[bytes]:
    if "\\x" in text:
        return [_escaped(text)]
    return _arrays(text) if len(ARRAY_BYTE.findall(text)) > 1 else [_digits(text)]


def _escaped(text: str) -> bytes:
    """Parses a C or Python string literal like `"\\x02\\x00"`, which may be in several pieces."""
    before, escape, _ = STRING.sub(r"\1", text).partition("\\x")
    if escape and ("'" in before or '"' in before):
        raise ConfigError("the byte string lacks its closing quote; paste all of it")
    inside = "".join(found[2] or found[3] or "" for found in STRING.finditer(text)) or text.strip()
    try:
        return inside.encode("latin-1").decode("unicode_escape").encode("latin-1")
    except ValueError:
        raise ConfigError("the frame is not a valid byte string like \\x02\\x00") from None


def _arrays(text: str) -> list[bytes]:
    """Parses each C array as one frame. A list of bytes without braces is also accepted."""
    text = COMMENT.sub(r" \1", text)
    frames = []
    for inside in ARRAY.findall(text) or [text]:
        words = re.split(r"[\s,;]+", inside.strip(" \n,;[]()"))
        found = [ARRAY_BYTE.fullmatch(word) for word in words]
        if not all(found):
            wrong = next(word for word, byte in zip(words, found, strict=True) if not byte)
            raise ConfigError(
                f"the frame contains {wrong[:20]!r}, expected an array of bytes like 0x02"
            )
        frames.append(bytes(int(byte[1], 16) for byte in found if byte))
    return frames


def _digits(text: str) -> bytes:
    digits = SEPARATORS.sub("", text).removeprefix("0x")
    try:
        return bytes.fromhex(digits)
    except ValueError:
        if frame := _decode_base64(text):
            return frame
        bad = re.search(r"[^0-9a-fA-F]", digits)
        what = (
            f"{bad[0]!r} is not a hex digit"
            if bad
            else f"the number of digits ({len(digits)}) is odd"
        )
        raise ConfigError(
            f"the frame is not valid hexadecimal: {what}; paste the output of `tcpdump -xx`"
        ) from None


def _decode_base64(text: str) -> bytes | None:
    """Decodes base64, or returns None if the result does not look like a frame or an IP packet.

    The check is needed because almost any long word is valid base64.
    """
    packed = re.sub(r"\s", "", text)
    if not BASE64.fullmatch(packed) or len(packed) % 4:
        return None
    frame = base64.b64decode(packed)
    return frame if frame[12:14] in TYPES or _with_ethernet(frame) != frame else None


def _with_ethernet(frame: bytes) -> bytes:
    """Prepends an Ethernet header if the data is a bare IP packet, as printed by `tcpdump -x`."""
    if len(frame) >= 20 and frame[0] >> 4 == 4 and int.from_bytes(frame[2:4]) == len(frame):
        return ETHERNET[4] + frame
    if len(frame) >= 40 and frame[0] >> 4 == 6 and int.from_bytes(frame[4:6]) + 40 == len(frame):
        return ETHERNET[6] + frame
    return frame
