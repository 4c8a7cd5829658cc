# SPDX-License-Identifier: BSD-2-Clause
"""Serializes the golden packets for the guest, where scapy would need a minute to build them."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from tests.model.formats import FLAVOURS, Flavour

PLACE: Final = "/golden.json"
LENGTHS: Final = (0, 1, 99, 1200)


@dataclass(frozen=True, slots=True)
class Row:
    """The fields of a golden packet that link tests need. `ending` is the verdict."""

    description: str
    frame: bytes
    ending: str
    output: bytes
    agent_alive: bool


def written() -> bytes:
    """Returns, as JSON, all rows that use a flood template.

    This function needs scapy, so it runs on the host and not in the guest.
    """
    from tests.golden.formats import format_rows
    from tests.golden.packets import plain_rows
    from tests.golden.quic import quic_rows
    from tests.golden.too_big import too_big_rows
    from tests.golden.tunnel import tunnel_rows

    return json.dumps(
        {
            "link": _data([*plain_rows(), *tunnel_rows()]),
            "more": _data([*too_big_rows(), *quic_rows()]),
            "formats": [_data(format_rows(flavour)) for flavour in FLAVOURS],
            "inner": {family: _openings(family) for family in (4, 6)},
        }
    ).encode()


def _data(rows: Iterable[Any]) -> list[Any]:
    return [
        [row.description, row.frame.hex(), row.ending, row.output.hex(), row.agent_alive]
        for row in rows
        if row.flood
    ]


def _openings(family: int) -> list[str]:
    from scapy.packet import Raw

    from tests.golden.packets import ip, tcp, udp
    from tests.golden.world import State

    return [
        bytes(ip(family, tos=tos) / transport / Raw((bytes(range(256)) * 5)[:length])).hex()
        for length in LENGTHS
        for transport, tos in ((tcp(State.ABSENT, "S"), 2), (udp(State.ABSENT), 0))
    ]


@cache
def _read() -> Any:
    return json.loads(Path(PLACE).read_text())


def _rows(data: Iterable[Any]) -> tuple[Row, ...]:
    return tuple(
        Row(description, bytes.fromhex(frame), ending, bytes.fromhex(output), alive)
        for description, frame, ending, output, alive in data
    )


@cache
def golden_rows() -> tuple[Row, ...]:
    """Returns the plain and tunnel rows that a test in the guest can check over a link."""
    return _rows(_read()["link"])


@cache
def more_rows() -> tuple[Row, ...]:
    """Returns the rows for QUIC, and for packets that exceed the path MTU."""
    return _rows(_read()["more"])


@cache
def rows_of(flavour: Flavour) -> tuple[Row, ...]:
    """Returns the rows of one tunnel format."""
    return _rows(_read()["formats"][FLAVOURS.index(flavour)])


def openings(family: int) -> list[bytes]:
    """Returns IP packets that open a session: SYNs and UDP datagrams of several lengths."""
    return [bytes.fromhex(packet) for packet in _read()["inner"][str(family)]]
