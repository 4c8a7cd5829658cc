# SPDX-License-Identifier: BSD-2-Clause
"""Reads one TOML table, and reports a wrong value in one line that names the allowed values."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, TypeVar, overload

from pyxdp_gossip.config.redaction import redacted
from pyxdp_gossip.config.schema import ABSENT, Setting
from pyxdp_gossip.config.value_types import ExplainedError, ValueType
from pyxdp_gossip.errors import ConfigError

Value = TypeVar("Value")
Default = TypeVar("Default")

SHOWN_MAX = 16  # The maximum length of a list that is quoted in an error message.


class TableReader:
    """Reads the values of one table, after checking that it has no unknown key.

    Args:
        label: the name of the source in error messages.
        name: the table's name, or "" for the top level of the file.
        data: the table as `tomllib` returned it.
        known: maps the name of each table to its valid keys.
        number: the table's position among the tables of this name, counted from 1. It is 0 if the
            file has only one such table.

    Raises:
        ConfigError: a key is unknown. The message names the key, its table and the most similar
            valid key. This check comes first, because a misspelt key would otherwise be reported as
            a missing key.
    """

    def __init__(
        self,
        label: str,
        name: str,
        data: Mapping[str, Any],
        known: Mapping[str, Collection[str]],
        number: int = 0,
    ) -> None:
        self._label = label
        self._name = name
        self._data = data
        self._known = known
        self.number = number
        self._entry = f" (entry {number})" if number else ""
        for key in data:
            if key not in known[name]:
                raise self._unknown(key)

    def _unknown(self, key: str) -> ConfigError:
        import difflib

        table = f"[{self._name}]{self._entry}" if self._name else "the file"
        homes = [f"[{name}]" for name, keys in self._known.items() if name and key in keys]
        near = difflib.get_close_matches(key.lower(), self._known[self._name], n=1, cutoff=0)[0]
        hint = f"it belongs in {' or '.join(homes)}" if homes else f"did you mean `{near}`?"
        text = f"{self._label}: unknown key `{key}` in {table}; {hint}"
        return ConfigError(text, (self._name, self.number, key))

    def error(self, key: str, value: object, allowed: str) -> ConfigError:
        """Builds an error that names the source, table, key, value and allowed values.

        A value of None is reported as missing.
        """
        found = "is missing" if value is None else f"is {redacted(key, value)!r}"
        if isinstance(value, list | tuple) and len(value) > SHOWN_MAX:
            found = f"has {len(value)} entries"
        return self._error_at(key, f" {found}, expected {allowed}")

    def reject(self, key: str, reason: str) -> ConfigError:
        """Builds an error that names the source, table and key, and then gives the reason."""
        return self._error_at(key, f": {reason}")

    def _error_at(self, key: str, text: str) -> ConfigError:
        where = f"{self._label}: [{self._name}] {key}{self._entry}"
        return ConfigError(where + text, (self._name, self.number, key))

    def has(self, key: str) -> bool:
        """Returns whether the table contains the key."""
        return key in self._data

    def table(self, key: str, *, optional: bool = False) -> TableReader:
        """Returns a reader for a subtable. A missing optional table is read as empty."""
        value = self._data.get(key)
        if value is None and not optional:
            text = f"{self._label}: the table [{key}] is missing; add it"
            raise ConfigError(text, (self._name, self.number, key))
        if value is not None and not isinstance(value, Mapping):
            text = f"{self._label}: `{key}` is {redacted(key, value)!r}, expected a table [{key}]"
            raise ConfigError(text, (self._name, self.number, key))
        return TableReader(self._label, key, value or {}, self._known)

    def tables(self, key: str, limit: int) -> list[TableReader]:
        """Returns a reader for each of at most `limit` [[key]] tables, or for a single [key]."""
        value = self._data.get(key)
        rows = [value] if isinstance(value, Mapping) else [] if value is None else value
        if not isinstance(rows, list) or not all(isinstance(row, Mapping) for row in rows):
            shown = redacted(key, value)
            raise ConfigError(f"{self._label}: `{key}` is {shown!r}, expected [[{key}]] tables")
        if len(rows) > limit:
            raise ConfigError(
                f"{self._label}: has {len(rows)} [[{key}]] tables, but the limit is {limit}"
            )
        return [
            TableReader(self._label, key, row, self._known, number if len(rows) > 1 else 0)
            for number, row in enumerate(rows, 1)
        ]

    @overload
    def get(self, key: str, kind: ValueType[Value]) -> Value: ...

    @overload
    def get(self, key: str, kind: ValueType[Value], default: Default) -> Value | Default: ...

    def get(self, key: str, kind: ValueType[Any], default: Any = ABSENT) -> Any:
        """Returns a key's value, or `default` if the key is missing.

        If no `default` is passed, a missing key raises ConfigError. A key whose default is the
        empty tuple may be written as an empty list.
        """
        value = self._data.get(key)
        if (value is None and default is not ABSENT) or (value in ([], ()) and default == ()):
            return default
        try:
            return kind.read(value)
        except ExplainedError as error:
            raise self.reject(key, str(error)) from None
        except ValueError:
            raise self.error(key, value, kind.allowed) from None

    def values(self, keys: Mapping[str, Setting]) -> dict[str, Any]:
        """Returns each key's value, or its default if the key is missing.

        A missing key whose default is computed by the caller has the value None.
        """
        found = {}
        for name, setting in keys.items():
            has_computed_default = setting.default is ABSENT and not setting.is_required
            found[name] = self.get(
                name, setting.kind, None if has_computed_default else setting.default
            )
        return found
