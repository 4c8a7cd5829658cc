# SPDX-License-Identifier: BSD-2-Clause
"""Finds an agent's control socket, pins and metrics address in a configuration that has errors.

An operator needs `status`, `export` and `detach` most after a bad file has reached all hosts. They
need only a few keys, so the file is read one statement at a time, and the others are skipped.

A skipped statement may be a mistyped form of a needed key. The key's default could then be the
path of another agent on this host. A default is therefore used only if no such statement exists.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.config.config import TABLES, Config
from pyxdp_gossip.config.text_file import parse_toml, read_text
from pyxdp_gossip.errors import ConfigError

Place = tuple[str, str]
"""The names of a table and of one of its keys."""

ID: Final = ("host", "id")
SOCKET: Final = ("control", "socket")
PINS: Final = ("dataplane", "pins")
LISTEN: Final = ("metrics", "listen")
# These keys lead to the flood group's membership. Each is validated with those before it.
NETWORK: Final = (
    ("gossip", "members"), ("gossip", "members_file"), ("gossip", "group"), ("host", "address"),
    ("gossip", "flood_group"), ("host", "interfaces"), ("host", "interface"),
)  # fmt: skip
KEY_NAMES: Final = frozenset(name for table in TABLES.values() for name in table.keys)
# The slash of a prefix or a URL does not begin a path.
PATH_PATTERN: Final = r"(?<![\w:/])/\w|\.sock\b"
# A table's header and an assignment begin a statement. Any other line continues one.
STATEMENT_START: Final = r"\n(?=[ \t]*(?:\[|[\w.\"'-]+[ \t]*=))"


@dataclass(frozen=True, slots=True)
class Statement:
    """One assignment. If it is not valid TOML, `key` is its first word and `value` is None."""

    table: str
    key: str
    value: Any
    text: str

    def may_set(self, place: Place) -> bool:
        """Returns whether the author may have meant this statement to set a needed key, or ID."""
        table, key = place
        if self.table in TABLES and self.key in TABLES[self.table].keys:
            # A template may have joined two lines.
            is_joined = self.value is None and re.search(rf"{key}\b(?![\"'/])", self.text)
            return (self.table, self.key) == place or bool(is_joined)
        words = re.findall(r"[a-z]+", self.text.lower())
        if get_close_matches(key, words, cutoff=0.75):
            return True
        if place == LISTEN:  # Its table has no other key.
            return bool(get_close_matches(table, [self.table, *words], cutoff=0.75))
        if self.key in KEY_NAMES or self.table in TABLES.keys() - {table}:
            return False
        return bool(re.search(r"\b\d" if place == ID else PATH_PATTERN, self.text))


def salvage(path: Path, needed: Place, error: ConfigError) -> Config:
    """Returns a configuration that locates the file's agent. No agent may run with it.

    Args:
        needed: SOCKET, PINS or LISTEN. Only this value is reliable, and the others may be defaults.
        error: the reason why the file could not be loaded.

    Raises:
        ConfigError: `error`, if the file leaves the needed value ambiguous.
    """
    statements = list(_statements(read_text(path)))
    for place in (needed,) if needed == LISTEN else (needed, ID):
        if found := [statement for statement in statements if statement.may_set(place)]:
            first = found[0]
            if len(found) > 1 or (first.table, first.key) != place or first.value is None:
                raise error
            values = {place: first.value}
            break
    else:
        # An empty or unrelated file does not describe the agent with the default paths.
        if not any(
            statement.table == "gossip" or statement.key == "key_file" for statement in statements
        ):
            raise error
        values = {}
    try:
        config = _config_of(values)
    except ConfigError:
        raise error from None
    written = {(statement.table, statement.key): statement.value for statement in statements}
    for place in (ID, SOCKET, *NETWORK):
        with suppress(ConfigError, KeyError):
            config = _config_of({**values, place: written[place]})
            values[place] = written[place]
    return config


def _config_of(values: Mapping[Place, Any]) -> Config:
    tables: dict[str, dict[str, Any]] = {"gossip": {"insecure": True}}
    for (table, key), value in values.items():
        tables.setdefault(table, {})[key] = value
    return Config.from_dict(tables)


def _statements(text: str) -> Iterator[Statement]:
    table = ""
    for lines in re.split(STATEMENT_START, text):
        # A bad line must not hide the valid statement before it.
        first, _, rest = lines.partition("\n")
        for part in (lines,) if _parse(first) is None else (first, *rest.split("\n")):
            data = _parse(part)
            if is_header := part.lstrip().startswith("["):
                table = next(iter(data)) if data else "?"
            if data is None:
                code = re.sub(r"(^|\s)#.*", "", part).strip()
                yield Statement(table, re.split(r"\W", code)[0], None, code)
            elif not is_header:
                yield from _assignments(table, data)


def _assignments(table: str, data: Mapping[str, Any]) -> Iterator[Statement]:
    for key, value in data.items():
        if not table and isinstance(value, dict):  # This is a dotted key or an inline table.
            yield from _assignments(key, value)
        else:
            yield Statement(table, key, value, f"{key} = {value!r}")


def _parse(text: str) -> dict[str, Any] | None:
    try:
        return parse_toml(text, "")
    except ConfigError:
        return None
