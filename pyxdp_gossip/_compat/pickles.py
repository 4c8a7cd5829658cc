# SPDX-License-Identifier: BSD-2-Clause
"""Loads pickles that an earlier release wrote before a dataclass gained further fields."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import MISSING, fields
from typing import Any, TypeVar

Value = TypeVar("Value")


def pickle_by_name(*added: str) -> Callable[[type[Value]], type[Value]]:
    """Makes a frozen, slotted dataclass pickle its fields by name, and still load older pickles.

    By default Python pickles only the values of the fields, in order. An older pickle would then
    lack a field that was appended later, and a field inserted in the middle would shift all values
    after it. With this decorator, a missing field gets its default.

    Args:
        added: the fields that were added after the first release, anywhere but at the end.
    """

    def decorate(cls: type[Value]) -> type[Value]:
        all_fields = fields(cls)  # type: ignore[arg-type]
        names = [field.name for field in all_fields]
        original_names = [name for name in names if name not in added]

        def write(self: Value) -> dict[str, Any]:
            return {name: getattr(self, name) for name in names}

        def read(self: Value, state: dict[str, Any] | Sequence[Any]) -> None:
            if not isinstance(state, dict):
                order = original_names if len(state) <= len(original_names) else names
                state = dict(zip(order, state, strict=False))
            for field in all_fields:
                value = state[field.name] if field.name in state else _default(field)
                object.__setattr__(self, field.name, value)

        cls.__getstate__ = write  # type: ignore[assignment, method-assign]
        cls.__setstate__ = read  # type: ignore[attr-defined]
        return cls

    return decorate


def _default(field: Any) -> Any:
    return field.default if field.default_factory is MISSING else field.default_factory()
