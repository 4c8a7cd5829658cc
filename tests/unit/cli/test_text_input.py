# SPDX-License-Identifier: BSD-2-Clause
"""Tests that text pasted from tcpdump, tshark or Wireshark is parsed into the captured frame."""

from __future__ import annotations

import base64
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from pyxdp_gossip.cli.replay.pcap import CaptureWriter
from pyxdp_gossip.cli.replay.text_input import frames_of
from pyxdp_gossip.errors import ConfigError
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import State

FRAMES = [
    bytes(ethernet() / ip(family) / tcp(state) / payload)
    for family, state, payload in (
        (4, State.OTHER, b"0000  45 00 text that looks like a dump"),
        (6, State.OWN, b"a" * 33),
        (4, State.OWN, b"\\x01\\x02 0x03, 0x04"),
        (4, State.OWN, b""),
    )
]


def written(folder: Path) -> Path:
    path = folder / "three.pcap"
    with CaptureWriter(path) as writer:
        for frame in FRAMES:
            writer.write(frame, (0, 0))
    return path


def printed(*words: str) -> str:
    if shutil.which(words[0]) is None:
        pytest.fail(f"{words[0]} is missing: `make test` installs it")
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


DUMP_COMMANDS: dict[str, Sequence[str]] = {
    "tcpdump -xx": ("tcpdump", "-n", "-xx", "-r"),
    "tcpdump -XX": ("tcpdump", "-n", "-XX", "-r"),
    "tcpdump -e -XX": ("tcpdump", "-n", "-e", "-XX", "-r"),
    "tshark -x": ("tshark", "-x", "-r"),
}


@pytest.mark.parametrize("way", DUMP_COMMANDS)
def test_each_tools_dump_gives_the_frames(way: str, tmp_path: Path) -> None:
    text = printed(*DUMP_COMMANDS[way], str(written(tmp_path)))
    assert frames_of(text) == FRAMES


def rows(frame: bytes, size: int, form: str, gap: str = " ") -> str:
    """Returns a hex dump with `size` bytes per row, and `gap` after the first 8 bytes."""
    lines = []
    for at in range(0, len(frame), size):
        row = frame[at : at + size]
        digits = gap.join(part.hex(" ") for part in (row[:8], row[8:]) if part)
        text = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in row)
        lines.append(form.format(at=at, digits=digits.ljust(3 * size), text=text))
    return "\n".join(lines) + "\n"


COPIED: dict[str, Callable[[bytes], str]] = {
    "no-break spaces of a web page": lambda frame: rows(
        frame, 16, "{at:04x}  {digits}  {text}"
    ).replace(" ", "\u00a0"),
    "a gap after 8 bytes": lambda frame: rows(frame, 16, "{at:04x}  {digits}  {text}", "  "),
    "32 bytes a row": lambda frame: rows(frame, 32, "{at:04x}  {digits}  {text}"),
    "8 bytes a row": lambda frame: rows(frame, 8, "{at:04x}  {digits}   {text}"),
    "no text": lambda frame: rows(frame, 16, "{at:04x} {digits}"),
    "a byte-order mark": lambda frame: "\ufeff" + rows(frame, 16, "{at:04x}  {digits}  {text}"),
    "digits with a byte-order mark": lambda frame: "\ufeff" + frame.hex(),
    "Windows' line ends": lambda frame: rows(frame, 16, "{at:08x}: {digits}  {text}").replace(
        "\n", "\r\n"
    ),
    "an array of C": lambda frame: (
        f"/* Frame ({len(frame)} bytes) */\nstatic const unsigned char pkt1[{len(frame)}] = {{\n"
        + "".join(f"0x{byte:02x}, {'/* .. */' * (byte == 0)}\n" for byte in frame)
        + "};\n"
    ),
    "a list of Python": lambda frame: "[" + ", ".join(map(hex, frame)).strip() + "]",
    "an escaped string": lambda frame: "".join(
        '"' + "".join(f"\\x{byte:02x}" for byte in frame[at : at + 16]) + '" \\\n'
        for at in range(0, len(frame), 16)
    ),
    "bytes of Python": repr,
    "base64": lambda frame: base64.b64encode(frame).decode(),
    "base64 in lines": lambda frame: base64.encodebytes(frame).decode(),
}


@pytest.mark.parametrize("form", COPIED)
def test_each_pasted_format_gives_the_frame(form: str) -> None:
    for frame in FRAMES:
        assert frames_of(COPIED[form](frame)) == [frame]


PROGRAMS = {
    "hexdump -C": ("hexdump", "-C"),
    "od -t x1": ("od", "-t", "x1"),
    "od -A x -t x1z": ("od", "-A", "x", "-t", "x1z"),
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_files_dump_gives_its_bytes(program: str, tmp_path: Path) -> None:
    """This includes runs of identical rows, which these programs abbreviate."""
    for frame in (*FRAMES, FRAMES[0] + bytes(100), FRAMES[0] + bytes(100) + b"end"):
        (tmp_path / "frame").write_bytes(frame)
        assert frames_of(printed(*PROGRAMS[program], str(tmp_path / "frame"))) == [frame]


@pytest.mark.parametrize("command", [("hexdump",), ("od",), ("od", "-x"), ("od", "-A", "x", "-x")])
def test_dump_in_words_of_unknown_byte_order_is_refused(
    command: tuple[str, ...], tmp_path: Path
) -> None:
    (tmp_path / "frame").write_bytes(FRAMES[0])
    with pytest.raises(ConfigError, match="`hexdump -C`"):
        frames_of(printed(*command, str(tmp_path / "frame")))


@pytest.mark.parametrize(
    "form", ["{at:04x}  {digits}  {text}", "0x{at:04x}:  {digits}", "{at:08x}: {digits}"]
)
@pytest.mark.parametrize("size", [8, 16, 32])
def test_a_dump_without_one_of_its_rows_is_refused(form: str, size: int) -> None:
    """An incomplete dump must never be parsed as a different packet."""
    lines = rows(FRAMES[1], size, form).splitlines()
    for missing in range(len(lines) - 1):
        with pytest.raises(ConfigError, match=r"missing"):
            frames_of("\n".join(lines[:missing] + lines[missing + 1 :]))


@pytest.mark.parametrize("text", ["not a packet, but prose", "AAzz" * 10, "0x02, 0x00, zero"])
def test_text_that_is_not_a_packet_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match=r"the frame (is not|contains)"):
        frames_of(text)


def test_without_ethernet_headers_the_packets_are_the_same(tmp_path: Path) -> None:
    text = printed("tcpdump", "-n", "-x", "-r", str(written(tmp_path)))
    found = frames_of(text)
    assert [frame[12:] for frame in found] == [frame[12:] for frame in FRAMES]


@pytest.mark.parametrize(
    "write",
    [
        bytes.hex,
        lambda frame: frame.hex(" "),
        lambda frame: "0x" + frame.hex(":").upper(),
        lambda frame: "\n".join(
            frame.hex(" ")[at : at + 48] for at in range(0, 3 * len(frame), 48)
        ),
        lambda frame: frame.hex(" ", 2),
    ],
    ids=["digits", "blanks", "colons", "rows without offsets", "words"],
)
def test_plain_hex_digits_are_not_mistaken_for_offsets(write: Callable[[bytes], str]) -> None:
    for frame in FRAMES:
        assert frames_of(write(frame)) == [frame]


@pytest.mark.parametrize("quote", ["'", '"'])
def test_byte_string_without_its_closing_quote_is_refused(quote: str) -> None:
    with pytest.raises(ConfigError, match="lacks its closing quote"):
        frames_of(f"b{quote}" + f"\\x02\\{quote}" * 500_000)


def test_apostrophe_beside_a_byte_string_is_ignored() -> None:
    assert frames_of("// It's a frame.\n\"" + "\\x02" * 54 + '"') == [b"\2" * 54]


def test_comments_without_an_end_are_scanned_once() -> None:
    assert frames_of("{0x02, /* two */ 0x03}" + "/* " * 1_000_000) == [b"\2\3"]


def test_repeated_rows_are_not_expanded_beyond_the_longest_frame() -> None:
    with pytest.raises(ConfigError, match="reaches offset 0fffffff"):
        frames_of("00000000  00 01 02 03\n*\n0fffffff\n")
