# SPDX-License-Identifier: BSD-2-Clause
"""Reads and writes the JSON file of one benchmark run, and defines which keys identify a row."""

from __future__ import annotations

import itertools
import json
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import isfinite
from pathlib import Path
from typing import Any, Final, TypeGuard

Row = dict[str, Any]

IDENTIFYING_NUMBERS: Final = frozenset({
    "family", "entries", "hit_percent", "frame_len", "frame_bytes", "queues", "hosts", "percent",
    "few_hosts", "burst", "threads", "readers", "cpus", "key_bytes", "load_percent",
    "sessions", "opens_a_s_asked", "asked_a_s",
})  # fmt: skip
"""The numeric keys that are parameters of a measurement, and so identify its row.

Keys with string values identify a row too. All other numeric keys are results.
"""
NON_IDENTIFYING_KEYS: Final = frozenset(("note", "bound_by", "how", "target", "sender"))
SAMPLES_MAX: Final = 50

Identity = tuple[tuple[str, Any], ...]


class ResultError(Exception):
    """A file does not contain a valid result."""


@dataclass(frozen=True, slots=True)
class Result:
    """One run of one benchmark.

    Attributes:
        machine: The output of `bench.harness.machine.describe()`. Older files have fewer keys.
        command: The command that produced the result. It is empty in older files.
    """

    name: str
    machine: dict[str, Any]
    command: str
    seed: Any
    rows: list[Row]


def as_dict(result: Result) -> dict[str, Any]:
    """Returns the result as the JSON object that is stored in the file."""
    return {
        "bench": result.name,
        "command": result.command,
        "machine": result.machine,
        "seed": result.seed,
        "rows": result.rows,
    }


def write(path: Path, result: Result) -> None:
    """Writes a result with one row on a line, and creates any missing folders."""
    path.parent.mkdir(parents=True, exist_ok=True)
    values = {key: json.dumps(value) for key, value in as_dict(result).items()}
    values["rows"] = "[" + ",".join(f"\n  {json.dumps(row)}" for row in result.rows) + "\n ]"
    path.write_text("{" + ",".join(f'\n "{key}": {text}' for key, text in values.items()) + "\n}\n")


def read(path: Path) -> Result:
    """Reads a result.

    Raises:
        ResultError: The file is unreadable or invalid. The message gives the reason in one line.
    """
    try:
        document = json.loads(path.read_text())
    except OSError as error:
        raise ResultError(f"{path}: {error.strerror}") from None
    except (ValueError, RecursionError) as error:
        raise ResultError(f"{path}: this is not JSON: {error}") from None
    if not isinstance(document, dict):
        raise ResultError(f"{path}: expected an object with bench, machine and rows")
    wanted: tuple[tuple[str, type], ...] = (("bench", str), ("machine", dict), ("rows", list))
    for key, kind in wanted:
        if not isinstance(document.get(key), kind):
            raise ResultError(f"{path}: {key} is missing or no {kind.__name__}")
    rows = document["rows"]
    for number, row in enumerate(rows):
        why = "no object" if not isinstance(row, dict) else _row_error(row)
        if why:
            raise ResultError(f"{path}: row {number}: {why}")
    command = document.get("command")
    return Result(
        name=document["bench"],
        machine=document["machine"],
        command=command if isinstance(command, str) else "",
        seed=document.get("seed"),
        rows=rows,
    )


def is_number(value: Any) -> TypeGuard[float]:
    """Returns whether `value` is a finite number. The result is False for a bool, None and NaN."""
    return isinstance(value, int | float) and not isinstance(value, bool) and isfinite(value)


def _row_error(row: Row) -> str | None:
    """Returns the reason why a row is invalid, or None if it is valid."""
    for key in ("value", "ours", "theirs", "ratio", "min", "max"):
        if row.get(key) is not None and not is_number(row[key]):
            return f"{key} is no number"
    for key in ("samples", "theirs_samples", "yardstick"):
        values = row.get(key, [])
        if not isinstance(values, list) or not all(map(is_number, values)):
            return f"{key} is no list of numbers"
    return None


def names(row: Row) -> dict[str, Any]:
    """Returns the items of a row that identify what was measured, in the row's order."""
    return {
        key: value
        for key, value in row.items()
        if (
            isinstance(value, str)
            and key not in NON_IDENTIFYING_KEYS
            and not key.endswith("_target")
        )
        or (key in IDENTIFYING_NUMBERS and is_number(value))
    }


def identities(rows: Iterable[Row]) -> dict[Identity, Row]:
    """Maps each row's identity to the row. Rows with the same identity are numbered in order."""
    found: dict[Identity, Row] = {}
    for row in rows:
        identity: Identity = tuple(sorted(names(row).items()))
        number = 2
        while identity in found:
            identity = (*sorted(names(row).items()), ("number", number))
            number += 1
        found[identity] = row
    return found


def distinguishing_keys(rows: Sequence[Row]) -> list[str]:
    """Returns the identifying keys whose values differ between the rows, in order of appearance.

    The unit is left out, because it is shown next to the value.
    """
    row_names = [names(row) for row in rows]
    keys = dict.fromkeys(key for names in row_names for key in names if key != "unit")
    return [key for key in keys if len({names.get(key) for names in row_names}) > 1]


def label(row: Row, keys: Iterable[str]) -> str:
    """Returns a readable name for a row, such as `hit_percent 50, rte_hash`."""
    words = []
    for key in keys:
        value = row.get(key)
        if value is not None:
            words.append(value if isinstance(value, str) else f"{key} {value}")
    return ", ".join(words)


def block_medians(samples: Sequence[float], limit: int = SAMPLES_MAX) -> list[float]:
    """Reduces the samples to at most `limit` medians of consecutive blocks.

    The medians are less correlated with each other than neighbouring samples are.
    """
    if len(samples) <= limit:
        return list(samples)
    edges = [len(samples) * number // limit for number in range(limit + 1)]
    return [statistics.median(samples[begin:end]) for begin, end in itertools.pairwise(edges)]
