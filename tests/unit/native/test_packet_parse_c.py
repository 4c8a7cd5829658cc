# SPDX-License-Identifier: BSD-2-Clause
"""Checks the C parser, under ASan and UBSan, against the Python model."""

from __future__ import annotations

import random
import struct
from collections.abc import Sequence

from tests import c_programs
from tests.golden.packets import plain_rows
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import tunnel_rows
from tests.model.parser import NotReadableError, Packet, parse
from tests.mutations import mutated

# The values of enum xg_parse_reason. For an unreadable frame, the model gives only a verdict.
OK, NOT_IP, TRUNCATED, BAD_HEADER, NOT_TRANSPORT, FRAGMENT = range(6)
VERDICT_BY_REASON = {
    NOT_IP: "passed_not_ip",
    TRUNCATED: "passed_unparsed",
    BAD_HEADER: "passed_unparsed",
    NOT_TRANSPORT: "passed_unparsed",
    FRAGMENT: "passed_fragment",
}
MUTATIONS = 20_000


def length_prefixed(frames: Sequence[bytes]) -> bytes:
    """Encodes the frames as the input of the C program."""
    return b"".join(struct.pack("<H", len(frame)) + frame for frame in frames)


def parsed_by_c(frames: Sequence[bytes]) -> list[str | Packet]:
    """Returns the C parser's result for each frame: a verdict, or the parsed packet."""
    program = c_programs.build("test_packet_parse")
    lines = c_programs.run(program, "parse", data=length_prefixed(frames)).splitlines()
    assert len(lines) == len(frames)
    return [_result(line.split()) for line in lines]


def _result(words: list[str]) -> str | Packet:
    reason = int(words[0])
    if reason != OK:
        return VERDICT_BY_REASON[reason]
    family, protocol, flags, tos, l3, l4, length, source, destination = map(int, words[1:10])
    source_address, destination_address = map(bytes.fromhex, words[12:14])
    return Packet(
        family, protocol, source_address, destination_address, source, destination,
        flags, tos, l3, l4, length,
    )  # fmt: skip


def parsed_by_model(frame: bytes) -> str | Packet:
    """Returns the model's result for the frame: a verdict, or the parsed packet."""
    try:
        return parse(frame)
    except NotReadableError as error:
        return str(error)


def golden_frames() -> list[bytes]:
    """Returns the frames of all golden rows, without duplicates."""
    rows = plain_rows() + too_big_rows() + tunnel_rows()
    return list(dict.fromkeys(golden.frame for golden in rows))


def assert_same(frames: Sequence[bytes]) -> None:
    """Checks that the C parser and the model give the same result for each frame."""
    for frame, by_c in zip(frames, parsed_by_c(frames), strict=True):
        assert by_c == parsed_by_model(frame), frame.hex()


def test_the_parser_survives_every_truncation_of_every_shape() -> None:
    shapes = {(len(frame), frame[12:14]): frame for frame in golden_frames() if len(frame) < 400}
    assert_same([frame[:end] for frame in shapes.values() for end in range(len(frame) + 1)])


def test_the_parser_reads_mutated_frames_as_the_model_does() -> None:
    source = random.Random(20)
    frames = [frame for frame in golden_frames() if 14 < len(frame) < 400]
    assert_same([mutated(source.choice(frames), source) for _ in range(MUTATIONS)])


def test_sequence_and_acknowledgement_numbers_are_in_host_order() -> None:
    frame = next(
        golden.frame for golden in plain_rows()
        if golden.description == "IPv4, ABSENT, agent alive: TCP [A]"
    )  # fmt: skip
    program = c_programs.build("test_packet_parse")
    words = c_programs.run(program, "parse", data=length_prefixed([frame])).split()
    assert [int(word) for word in words[10:12]] == [0x01020304, 0x11121314]
