# SPDX-License-Identifier: BSD-2-Clause
"""Reads pcap and pcapng files as bursts of Ethernet frames in constant memory, and writes pcap.

This module has its own readers because libpcap rejects some files that Wireshark saves: pcapng
files whose interfaces differ in snap length or link type.

Sources: draft-ietf-opsawg-pcap-04, draft-ietf-opsawg-pcapng-02.
"""

from __future__ import annotations

import bz2
import gzip
import lzma
import struct
import sys
import zlib
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, Self

from pyxdp_gossip.cli.replay import link_layers
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.linux.descriptors.closing import Closing
from pyxdp_gossip.units import NS_PER_S

DECOMPRESSION_ERRORS: Final = (OSError, EOFError, lzma.LZMAError, zlib.error)
# The size in bytes above which a block or packet is treated as damaged. It is far above Wireshark's
# own limit for a packet, 256 KiB.
BLOCK_MAX: Final = 1 << 24
PEEK: Final = 8
# Maps each magic number to the byte order, and to the unit of the timestamp's fraction in ns.
PCAP: Final = {
    b"\xd4\xc3\xb2\xa1": ("<", 1000),
    b"\xa1\xb2\xc3\xd4": (">", 1000),
    b"\x4d\x3c\xb2\xa1": ("<", 1),
    b"\xa1\xb2\x3c\x4d": (">", 1),
}
PCAPNG: Final = b"\x0a\x0d\x0d\x0a"
INTERFACE, OLD_PACKET, SIMPLE_PACKET, PACKET = 1, 2, 3, 6
TIME_RESOLUTION, TIME_OFFSET = 9, 14  # These are the options if_tsresol and if_tsoffset.
COMPRESSED: Final[tuple[tuple[bytes, Callable[[IO[bytes]], Any]], ...]] = (
    (b"\x1f\x8b", lambda file: gzip.GzipFile(fileobj=file)),
    (b"BZh", bz2.BZ2File),
    (b"\xfd7zXZ\0", lzma.LZMAFile),
)
# The magic numbers of unsupported formats, each with the command that converts the file.
UNSUPPORTED_FORMATS: Final = (
    (b"\x28\xb5\x2f\xfd", "the file is compressed: run zstd -d FILE"),
    (b"\x04\x22\x4d\x18", "the file is compressed: run lz4 -d FILE"),
    (b"PK\x03\x04", "the file is compressed: run unzip FILE"),
    (b"snoop\0", "the format is not supported: convert it with editcap -F pcapng IN OUT"),
    (b"GMBU", "the format is not supported: convert it with editcap -F pcapng IN OUT"),
    (b"RTSS", "the format is not supported: convert it with editcap -F pcapng IN OUT"),
)


class Captured(NamedTuple):
    """One frame of a capture.

    Attributes:
        frame: The captured bytes, starting with the Ethernet header.
        wire_len: The length on the wire. It exceeds len(frame) if the capture truncated the frame.
        at: The timestamp, as (seconds, nanoseconds) since 1970.
        number: The frame's number in the capture, from 1. Skipped frames are counted too.
    """

    frame: bytes
    wire_len: int
    at: tuple[int, int]
    number: int = 1

    @property
    def is_truncated(self) -> bool:
        return len(self.frame) < self.wire_len


class _DamagedError(Exception):
    """The file cannot be read beyond this point."""


class Capture(Closing):
    """Reads a capture file, which may be compressed with gzip, bzip2 or xz.

    Attributes:
        damage: Why the file could not be read to its end, or "" if no error has occurred.
        frames: The number of frames read, including skipped frames.
        skipped: Maps each link type to the number of its frames that were skipped as not IP.

    Args:
        path: The path of a pcap or pcapng file, or `-` for standard input.

    Raises:
        ConfigError: The file cannot be read, or is not a capture. If the format is recognized, the
            message explains how to convert it.
    """

    def __init__(self, path: Path) -> None:
        self.damage = ""
        self.frames = 0
        self.skipped: Counter[str] = Counter()
        self._path = path
        try:
            raw = sys.stdin.buffer if str(path) == "-" else path.open("rb")
        except OSError as error:
            raise ConfigError(f"{path}: {error.strerror}; expected a pcap or pcapng file") from None
        self._raw: IO[bytes] = raw
        self._file = self._raw
        begin = _peek(raw)
        for magic, unpack in COMPRESSED:
            if begin.startswith(magic):
                self._file = unpack(raw)
                begin = self._peek_decompressed()
        self._magic = begin[:4]
        if self._magic not in PCAP and self._magic != PCAPNG:
            self.close()
            raise ConfigError(f"{path}: {_describe_format(begin)}")
        self._frames = self._pcapng() if self._magic == PCAPNG else self._pcap()

    def _peek_decompressed(self) -> bytes:
        try:
            return _peek(self._file)
        except DECOMPRESSION_ERRORS as error:
            raise ConfigError(f"{self._path}: cannot be decompressed: {error}") from None

    def close(self) -> None:
        """Closes the file. It is safe to call this more than once."""
        for file in (self._file, self._raw):  # A decompressor leaves its underlying file open.
            if file is not sys.stdin.buffer:
                file.close()

    def read(self, limit: int) -> list[Captured]:
        """Returns up to `limit` more frames. The list is empty at the end or after an error."""
        found: list[Captured] = []
        try:
            for frame in self._frames:
                found.append(frame)
                if len(found) >= limit:
                    break
        except _DamagedError as error:
            self.damage = str(error)
        except DECOMPRESSION_ERRORS as error:
            self.damage = f"the rest cannot be decompressed: {error}"
        return found

    def _read_exactly(self, size: int, what: str) -> bytes:
        if size > BLOCK_MAX:
            raise _DamagedError(f"{what} has an invalid length of {size} bytes")
        data = self._file.read(size)
        if len(data) < size:
            raise _DamagedError(f"truncated in {what}, after {len(data)} of {size} bytes")
        return data

    def _frame(self, link: int, data: bytes, wire_len: int, at_ns: int) -> Iterator[Captured]:
        """Yields the frame converted to Ethernet, or counts it as skipped."""
        self.frames += 1
        layer = link_layers.KNOWN.get(link)
        frame = layer.to_ethernet(data) if layer else None
        if layer is None or frame is None:
            self.skipped[layer.name if layer else f"{link}"] += 1
            return
        wire_len = max(wire_len, len(data)) + len(frame) - len(data)
        yield Captured(frame, wire_len, divmod(at_ns, NS_PER_S), self.frames)

    def _pcap(self) -> Iterator[Captured]:
        order, unit = PCAP[self._magic]
        head = self._read_exactly(24, "the file's header")
        link = struct.unpack_from(f"{order}I", head, 20)[0] & 0xFFFF
        packet = struct.Struct(f"{order}IIII")
        while head := self._file.read(packet.size):
            if len(head) < packet.size:
                raise _DamagedError("truncated in a frame's header")
            seconds, fraction, captured_len, wire_len = packet.unpack(head)
            data = self._read_exactly(captured_len, "a frame")
            yield from self._frame(link, data, wire_len, seconds * NS_PER_S + fraction * unit)

    def _pcapng(self) -> Iterator[Captured]:
        order = "<"
        interfaces: list[_Interface] = []
        while head := self._file.read(8):
            if len(head) < 8:
                raise _DamagedError("truncated in a block's header")
            if head[:4] == PCAPNG:
                magic = self._read_exactly(4, "a section's header")
                order = "<" if magic == b"\x4d\x3c\x2b\x1a" else ">"
                interfaces = []
                self._read_exactly(self._size(order, head, 16) - 12, "a section's header")
                continue
            kind = struct.unpack_from(f"{order}I", head)[0]
            body = self._read_exactly(self._size(order, head, 12) - 8, "a block")[:-4]
            try:
                if kind == INTERFACE:
                    interfaces.append(_Interface.parse(order, body))
                elif kind in (PACKET, OLD_PACKET, SIMPLE_PACKET):
                    yield from self._frame(*_packet(kind, order, body, interfaces))
            except (struct.error, IndexError):
                raise _DamagedError(
                    "a block is too short, or refers to an unknown interface"
                ) from None

    def _size(self, order: str, head: bytes, size_min: int) -> int:
        size: int = struct.unpack_from(f"{order}I", head, 4)[0]
        if size < size_min or size % 4:
            raise _DamagedError(f"a block has an invalid length of {size} bytes")
        return size


class _Interface(NamedTuple):
    """An interface of a pcapng section.

    Attributes:
        ticks_per_s: The number of timestamp units per second.
        origin_s: The origin of the timestamps, in seconds since 1970.
    """

    link: int
    snap_len: int
    ticks_per_s: int
    origin_s: int

    def since_1970(self, ticks: int) -> int:
        """Converts a timestamp of this interface to ns since 1970."""
        return self.origin_s * NS_PER_S + ticks * NS_PER_S // self.ticks_per_s

    @classmethod
    def parse(cls, order: str, body: bytes) -> _Interface:
        link, _, snap_len = struct.unpack_from(f"{order}HHI", body)
        ticks_per_s, origin_s, at = 1_000_000, 0, 8
        while at + 4 <= len(body):
            code, size = struct.unpack_from(f"{order}HH", body, at)
            if code == TIME_RESOLUTION and size == 1 and at + 4 < len(body):
                exponent = body[at + 4]
                ticks_per_s = 2 ** (exponent & 0x7F) if exponent & 0x80 else 10**exponent
            elif code == TIME_OFFSET and size == 8 and at + 12 <= len(body):
                origin_s = struct.unpack_from(f"{order}q", body, at + 4)[0]
            at += 4 + (size + 3) // 4 * 4
        return cls(link, snap_len, ticks_per_s, origin_s)


def _packet(
    kind: int, order: str, body: bytes, interfaces: list[_Interface]
) -> tuple[int, bytes, int, int]:
    """Parses a packet block into (link type, frame, length on the wire, ns since 1970)."""
    if kind == SIMPLE_PACKET:
        (wire_len,) = struct.unpack_from(f"{order}I", body)
        first = interfaces[0]
        return first.link, body[4 : 4 + min(wire_len, first.snap_len or wire_len)], wire_len, 0
    layout = "HH" if kind == OLD_PACKET else "I"
    number, *_, high, low, captured_len, wire_len = struct.unpack_from(f"{order}{layout}IIII", body)
    if 20 + captured_len > len(body):
        raise IndexError
    interface = interfaces[number]
    return (
        interface.link,
        body[20 : 20 + captured_len],
        wire_len,
        interface.since_1970(high << 32 | low),
    )


def _peek(file: IO[bytes]) -> bytes:
    """Returns the next bytes of the file without consuming them."""
    return file.peek(PEEK)[:PEEK]  # type: ignore[attr-defined, no-any-return]


def is_capture(data: bytes) -> bool:
    """Returns whether the data starts like a capture or a compressed file."""
    return data[:4] in (*PCAP, PCAPNG) or data.startswith(tuple(magic for magic, _ in COMPRESSED))


def _describe_format(begin: bytes) -> str:
    """Returns the error message for a file that is not a capture, based on its first bytes."""
    expected = "expected a pcap or pcapng file"
    for magic, remedy in UNSUPPORTED_FORMATS:
        if begin.startswith(magic):
            return f"{remedy}; {expected}"
    if not begin:
        return f"the file is empty; {expected}"
    if begin.isascii() and begin.decode().isprintable():
        return (
            f"the file is text; {expected}. For tcpdump's text output, use `pyxdp-gossip explain -`"
        )
    return f"the file begins with {begin[:4].hex()}; {expected}"


class CaptureWriter:
    """Writes Ethernet frames to a pcap file with nanosecond timestamps.

    Raises:
        ConfigError: The file cannot be written.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            self._file = path.open("wb")
        except OSError as error:
            raise ConfigError(f"{path}: {error.strerror}; choose another output file") from None
        self._file.write(
            struct.pack("<IHHiIII", 0xA1B23C4D, 2, 4, 0, 0, BLOCK_MAX, link_layers.ETHERNET)
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            self._file.close()
        except OSError as error:
            if kind is None:
                raise self._write_error(error) from None

    def write(self, frame: bytes, at: tuple[int, int], missing: int = 0) -> None:
        """Writes one frame with the timestamp `at`. `missing` is the number of truncated bytes."""
        seconds = at[0] % (1 << 32)  # Pcapng has wider timestamps. Wrapping keeps the intervals.
        head = struct.pack("<IIII", seconds, at[1], len(frame), len(frame) + missing)
        try:
            self._file.write(head + frame)
        except OSError as error:
            raise self._write_error(error) from None

    def _write_error(self, error: OSError) -> ConfigError:
        return ConfigError(f"{self._path}: could not be written completely: {error.strerror}")
