# SPDX-License-Identifier: BSD-2-Clause
"""Reads sessions and their owners from JSON, or from CSV as spreadsheets and databases write it."""

from __future__ import annotations

import csv
import difflib
import json
import re
import socket
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

from pyxdp_gossip._native import (
    LINGER,
    UNOWNED,
    OwnerStates,
    SessionTable,
    buckets_for,
    pack_key4,
    pack_key6,
)
from pyxdp_gossip.addresses import PORT_MAX
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.config.text_file import parse_toml, read_text
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Protocol, Service

SESSIONS_MAX: Final = 1 << 21
FILE_MAX: Final = 1 << 29
"""The size limit in bytes for a session file, or for a state file that includes sessions."""
UNOWNED_WORD: Final = "unowned"
COLUMNS: Final = ("client", "client_port", "vip", "port", "protocol", "owner")
# The name of the optional column that marks a closed session. Its default is false.
CLOSED: Final = "closed"
LINE: Final = re.compile(r".*\n|.+")
SEPARATORS: Final = ",;\t|"
HEADER_ROWS_MAX: Final = 20
SIMILARITY_MIN: Final = 0.7


class KnownSession(NamedTuple):
    """One entry for the session table.

    Attributes:
        client: The client's address, as 4 or 16 bytes in the VIP's family.
        owner: A host id, or UNOWNED.
        is_closed: Whether the session has closed and its entry lingers.
    """

    service: Service
    client: bytes
    client_port: int
    owner: int
    is_closed: bool = False


class SessionRows:
    """A compact buffer for the sessions of one address family. A million sessions take 11 MB."""

    def __init__(self, family: int) -> None:
        self._family = family
        self._pack = {4: pack_key4, 6: pack_key6}[family]
        self._keys = bytearray()
        self._owners = array("H")
        self._closed = bytearray()

    def __len__(self) -> int:
        return len(self._owners)

    def add(self, client: bytes, port: int, slot: int, owner: int, is_closed: bool) -> None:
        """Adds a session. In the table it replaces an earlier session with the same key."""
        self._keys += self._pack(client, port, slot)
        self._owners.append(owner)
        self._closed.append(is_closed)

    def table(self, owners: OwnerStates) -> SessionTable:
        """Builds the table with twice the needed capacity, so that no insert fails."""
        # In a tiny table, a few keys may share their buckets, and evict a closed session.
        table = SessionTable(self._family, buckets_for(max(2 * len(self), 4096)), owners)
        size, keys = len(self._keys) // max(len(self), 1), memoryview(self._keys)
        for at, (owner, is_closed) in enumerate(zip(self._owners, self._closed, strict=True)):
            key = keys[at * size : (at + 1) * size]
            table.put(key, owner, flags=LINGER if is_closed else 0)
        return table


def read_data(path: Path) -> Any:
    """Parses a file as JSON if its name ends in `.json`, and as TOML otherwise.

    Raises:
        ConfigError: The file cannot be read or parsed.
    """
    text = read_text(path, FILE_MAX)
    return _json(text, path) if path.suffix.lower() == ".json" else parse_toml(text, str(path))


def _json(text: str, path: Path) -> Any:
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise ConfigError(f"{path}: is not valid JSON: {error}") from None
    except (ValueError, RecursionError) as error:  # A number is too long, or nesting is too deep.
        raise ConfigError(f"{path}: cannot be read: {error}") from None


def read_sessions(path: Path) -> Iterator[KnownSession]:
    """Reads sessions from a JSON list, or from CSV whose header row names the columns.

    Raises:
        ConfigError: The file cannot be read, or a row is invalid. Rows are parsed lazily, so the
            error may be raised during the iteration.
    """
    text = read_text(path, FILE_MAX)
    if not text.lstrip().startswith(("[", "{")):
        if text.count("\n") > SESSIONS_MAX + HEADER_ROWS_MAX:  # Fail before parsing any row.
            raise ConfigError(f"{path}: more than {SESSIONS_MAX} sessions; use a shorter list")
        return _csv(text, str(path))
    rows = _json(text, path)
    if not isinstance(rows, list):
        raise ConfigError(f"{path}: expected a list of sessions, each with {', '.join(COLUMNS)}")
    return sessions_of(rows, f"{path}: session")


def sessions_of(rows: Iterable[Any], label: str) -> Iterator[KnownSession]:
    """Converts JSON or TOML objects to sessions. In errors, `label` precedes the row number."""
    for number, row in enumerate(rows, 1):
        if not isinstance(row, Mapping) or set(row) - {CLOSED} != set(COLUMNS):
            raise ConfigError(f"{label} {number}: expected {', '.join(COLUMNS)}")
        values = [row[key] for key in COLUMNS]
        try:
            yield _session([_text(value) for value in values], _text(row.get(CLOSED) or ""))
        except ValueError as error:
            raise ConfigError(f"{label} {number}: {error}") from None


def _text(value: object) -> str:
    """Converts a JSON or TOML value to text, so that it is validated like a CSV cell.

    As a Python value, JSON's `true` equals 1 and would be accepted as port 1.
    """
    return value if isinstance(value, str) else json.dumps(value)


# ---- CSV ----


def _csv(text: str, label: str) -> Iterator[KnownSession]:
    """Parses CSV, ignoring rows above the header row, empty rows and additional columns."""
    # A list of the lines would take three times as much memory as the text.
    lines = map(itemgetter(0), LINE.finditer(text))
    header_line, separator, indices, closed = _header_row(lines, label)
    rows = csv.reader(lines, delimiter=separator)
    columns_min, select_columns = max(indices) + 1, itemgetter(*indices)
    try:
        for row in rows:
            if len(row) >= columns_min and row[indices[0]]:
                closed_text = row[closed] if closed is not None and closed < len(row) else ""
                yield _session(select_columns(row), closed_text)
            elif any(map(str.strip, row)):
                raise ValueError(f"the row {row} is incomplete, expected {', '.join(COLUMNS)}")
    except (ValueError, csv.Error) as error:
        raise ConfigError(f"{label}:{header_line + rows.line_num}: {error}") from None


def _header_row(lines: Iterator[str], label: str) -> tuple[int, str, list[int], int | None]:
    """Returns the header's line number, the separator, and the indices of COLUMNS and CLOSED."""
    first = ""
    for number, line in enumerate(islice(lines, HEADER_ROWS_MAX), 1):
        separator = max(SEPARATORS, key=line.count)
        names = [_name(cell) for cell in next(csv.reader([line], delimiter=separator), ())]
        if set(COLUMNS) <= set(names):
            near = difflib.get_close_matches(CLOSED, set(names) - set(COLUMNS), 1, SIMILARITY_MIN)
            if near and near[0] != CLOSED:
                raise ConfigError(
                    f"{label}:{number}: unknown column `{near[0]}`; did you mean `{CLOSED}`?"
                )
            indices = [names.index(name) for name in COLUMNS]
            return number, separator, indices, names.index(CLOSED) if near else None
        first = first or line.strip()
    found = f"begins with {first[:60]!r}" if first else "is empty"
    raise ConfigError(
        f"{label}: {found}, expected a header row with the columns {', '.join(COLUMNS)}"
    )


def _name(cell: str) -> str:
    return "_".join(cell.lower().replace("-", " ").replace("_", " ").split())


# ---- values: their parsers are cached, because values repeat in long lists ----


def _session(values: Sequence[str], closed: str) -> KnownSession:
    """Parses one row, given in the order of COLUMNS. Raises ValueError if it is invalid."""
    client, client_port, vip, port, protocol, owner = values
    service = _service(vip.strip(), port, protocol)
    family = socket.AF_INET if service.vip.version == 4 else socket.AF_INET6
    try:
        packed = socket.inet_pton(family, client.strip())
    except OSError:
        address = ip_address(client.strip())  # This raises a descriptive error if it is malformed.
        raise ValueError(f"client {address} and VIP {vip} have different IP versions") from None
    return KnownSession(
        service, packed, _number("client_port", client_port), _owner(owner), _is_closed(closed)
    )


@lru_cache(4096)
def _service(vip: str, port: str, protocol: str) -> Service:
    name = protocol.strip().lower()
    if name not in ("tcp", "udp"):
        raise ValueError(f"protocol is {protocol!r}, expected 'tcp' or 'udp'")
    return Service(ip_address(vip), _number("port", port), cast(Protocol, name))


@lru_cache(2 * PORT_MAX)
def _number(name: str, text: str, low: int = 1, high: int = PORT_MAX, also: str = "") -> int:
    digits = text.strip().removesuffix(".0")  # The column may have been exported as floats.
    is_number = digits.isascii() and digits.isdigit() and len(digits) <= 5
    if not is_number or not low <= int(digits) <= high:
        raise ValueError(f"{name} is {text!r}, expected an integer from {low} to {high}{also}")
    return int(digits)


@lru_cache(4096)
def _owner(text: str) -> int:
    if text.strip().lower() == UNOWNED_WORD:
        return UNOWNED
    return _number("owner", text, 0, HOST_ID_MAX, f', or "{UNOWNED_WORD}"')


@lru_cache(64)
def _is_closed(text: str) -> bool:
    word = text.strip().lower()
    if word not in ("true", "false", ""):
        raise ValueError(f"{CLOSED} is {text!r}, expected true or false")
    return word == "true"
