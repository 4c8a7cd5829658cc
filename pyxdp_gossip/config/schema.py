# SPDX-License-Identifier: BSD-2-Clause
"""Describes each configuration key: its valid values, its default, its meaning and its cost.

The reader and its error messages, `config show`, `config example` and configuration.md are all
derived from these descriptions.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Final, NoReturn, TypeVar, dataclass_transform

from pyxdp_gossip.config.value_types import ValueType

ABSENT: Final[Any] = object()
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Setting:
    """The description of one configuration key.

    Attributes:
        kind: the key's valid values.
        meaning: one or two sentences that explain the key and name its unit.
        price: the cost of a higher or lower value, or "".
        example: a value in TOML syntax. If it is omitted, the default serves as the example.
        default: the value that applies if the key is missing. ABSENT means that there is no fixed
            default. The table's reader then computes one if `default_is` is set; otherwise the key
            is required.
        default_is: the default in words, where its value alone would be unclear.
        after: the name of the preceding key in the documentation. By default, keys appear in the
            order of their declaration.
        is_live: whether `pyxdp-gossip reload` applies a new value to a running agent.
    """

    kind: ValueType[Any]
    meaning: str
    price: str = ""
    example: str = ""
    default: Any = ABSENT
    default_is: str = ""
    after: str = ""
    is_live: bool = False

    def __post_init__(self) -> None:
        # The dataclass is frozen, so a plain assignment would fail.
        object.__setattr__(self, "example", self.example or toml_of(self.default))

    @property
    def is_required(self) -> bool:
        """Whether the file must contain this key."""
        return self.default is ABSENT and not self.default_is


def key(kind: ValueType[Any], meaning: str, price: str = "", **more: Any) -> Any:
    """Declares a dataclass field for the configuration key of the same name.

    The arguments are the attributes of `Setting`.
    """
    setting = Setting(kind, meaning, price, **more)
    metadata = {"key": setting}
    if setting.default is ABSENT:
        return field(default_factory=_missing_required_field, metadata=metadata)
    return field(default=setting.default, metadata=metadata)


@dataclass_transform(frozen_default=True, field_specifiers=(key,))
def key_table(table: type[T]) -> type[T]:
    """Makes a frozen dataclass of `key` fields, and shows type checkers which fields are required.

    Type checkers do not allow a required field after a field with a default. The fields cannot be
    reordered, because programs pass them by position, so such a field has a `type: ignore`.
    """
    return dataclass(frozen=True, slots=True)(table)


def _missing_required_field() -> NoReturn:
    """Raises TypeError when the caller omits a required field.

    Required fields use this function as their default factory, because a dataclass does not allow a
    field without a default after a field that has one.
    """
    raise TypeError("a required configuration field is missing")


def keys_of(table: type, **others: Setting) -> Mapping[str, Setting]:
    """Returns the keys of a table, in the order in which the documentation lists them.

    Args:
        table: a dataclass whose configuration keys are declared with `key`.
        others: further keys of the table that are not fields of the dataclass.
    """
    settings = {
        field.name: field.metadata["key"] for field in fields(table) if "key" in field.metadata
    }
    settings |= others
    order: list[str] = []
    for name, setting in settings.items():
        order.insert(order.index(setting.after) + 1 if setting.after else len(order), name)
    return {name: settings[name] for name in order}


def live_values(table: Any) -> dict[str, Any]:
    """Returns the values of a `key_table` that a reload applies, by field name."""
    return {
        entry.name: getattr(table, entry.name)
        for entry in fields(table)
        if "key" in entry.metadata and entry.metadata["key"].is_live
    }


def toml_of(value: object) -> str:
    """Formats a value in TOML syntax."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml_of, value))}]"
    if isinstance(value, Mapping):
        return f"{{{', '.join(_pairs(value))}}}"
    # TOML has JSON's escapes, except for surrogate pairs. It also forbids a literal DEL.
    return json.dumps(str(value), ensure_ascii=False).replace("\x7f", "\\u007f")


def to_toml(tables: Mapping[str, Any]) -> str:
    """Formats tables and arrays of tables as TOML."""
    lines: list[str] = []
    for name, table in tables.items():
        is_array, title = isinstance(table, list), _toml_key(name)
        for keys in table if is_array else [table]:
            lines += [f"[[{title}]]" if is_array else f"[{title}]", *_pairs(keys)]
    return "\n".join(lines) + "\n"


def _pairs(table: Mapping[str, object]) -> list[str]:
    return [f"{_toml_key(name)} = {toml_of(value)}" for name, value in table.items()]


def _toml_key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else toml_of(name)
