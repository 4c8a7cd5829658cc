# SPDX-License-Identifier: BSD-2-Clause
"""Describes the public surface of the package, so that it can be compared between versions.

The surface consists of the public names, commands, counters, explain steps, log events and JSON
keys. `python -m tests.released.surface` prints it for this version. At a release, that output is
merged into surface.json, which keeps all its earlier entries.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import click

import pyxdp_gossip as xg
from pyxdp_gossip import cli
from pyxdp_gossip._native import step_names
from pyxdp_gossip.forward.stats import NAMES
from tests import log_calls

KEPT = json.loads(Path(__file__).with_name("surface.json").read_text())
PROTOCOLS = (
    "__enter__", "__iter__", "__aiter__", "__len__", "__getitem__", "__contains__", "__call__",
)  # fmt: skip
BY_POSITION = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
BY_NAME = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


def parameters(function: Any) -> list[list[Any]] | None:
    """Returns [name, position or None, accepts a keyword, is required] for each parameter.

    It returns None if Python cannot determine the signature.
    """
    try:
        found = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return None
    return [
        [
            parameter.name,
            position if parameter.kind in BY_POSITION else None,
            parameter.kind in BY_NAME,
            parameter.kind in BY_POSITION + BY_NAME and parameter.default is parameter.empty,
        ]
        for position, parameter in enumerate(found)
    ]


def members(thing: type) -> dict[str, Any]:
    """Describes a class's constructor (under the key ""), public members and protocol methods."""
    found: dict[str, Any] = {"": parameters(thing)}
    for name in dir(thing):
        if not name.startswith("_") or name in PROTOCOLS:
            member = inspect.getattr_static(thing, name)
            member = getattr(member, "__func__", member)
            found[name] = parameters(member) if callable(member) else None
    return found


def names() -> dict[str, Any]:
    """Maps each public name of the package to its parameters or, for a class, its members."""
    public = {name: getattr(xg, name) for name in xg.__all__}
    return {
        name: members(thing) if inspect.isclass(thing) else parameters(thing)
        for name, thing in public.items()
    }


def commands() -> dict[str, list[str]]:
    """Maps each command to its flags and its positional arguments."""
    context = click.Context(cli.cli)
    found = {}
    for name in cli.cli.list_commands(context):
        command = cli.cli.get_command(context, name)
        assert command is not None
        options = [parameter for parameter in command.params if isinstance(parameter, click.Option)]
        arguments = [
            parameter for parameter in command.params if isinstance(parameter, click.Argument)
        ]
        flags = sorted(
            flag for option in options for flag in (*option.opts, *option.secondary_opts)
        )
        found[name] = flags + [f"argument {position}" for position in range(1, len(arguments) + 1)]
    return found


def keys(value: Any) -> Any:
    """Returns the nested keys of a JSON object, or None for any other value."""
    return {key: keys(inner) for key, inner in value.items()} if isinstance(value, dict) else None


def lost(old: Any, new: Any, at: str = "") -> Iterator[str]:
    """Yields the entries of `old` that `new` lacks, and the parameters that break old callers."""
    if isinstance(old, Mapping):
        for key, inner in old.items():
            path = f"{at}.{key}" if at else key
            if isinstance(new, Mapping) and key in new:
                yield from lost(inner, new[key], path)
            else:
                yield path
    elif isinstance(old, list) and all(isinstance(item, str) for item in old):
        yield from (f"{at} {item}" for item in old if item not in (new or ()))
    elif isinstance(old, list):
        yield from lost_parameters(old, new or [], at)


def lost_parameters(old: list[list[Any]], new: list[list[Any]], at: str) -> Iterator[str]:
    """Yields each parameter that an old call can no longer pass, or that it omits but now needs."""
    found = {name: (position, named, required) for name, position, named, required in new}
    for name, position, named, required in old:
        new_position, is_named, is_required = found.pop(name, (None, False, False))
        if (position is not None and new_position != position) or (named and not is_named):
            yield f"{at}({name})"
        elif is_required and not required:
            yield f"{at}({name}): required"
    yield from (f"{at}({name}): new and required" for name, (_, _, must) in found.items() if must)


def keeps(what: str, result: object) -> None:
    """Asserts that a JSON result still has every key that was released."""
    assert list(lost(KEPT["results"][what], keys(result), what)) == []


def describe() -> dict[str, Any]:
    """Returns the parts of the surface that can be determined without a running agent."""
    return {
        "names": names(),
        "commands": commands(),
        "counters": list(NAMES),
        "steps": list(step_names()),
        "events": log_calls.events(),
    }


def as_text(surface: Mapping[str, Any]) -> str:
    """Formats the surface as JSON with one line per name, command and result, for small diffs."""
    parts = []
    for part, entries in surface.items():
        if isinstance(entries, Mapping):
            lines = (f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in entries.items())
            parts.append(f"{json.dumps(part)}: {{\n" + ",\n".join(lines) + "\n }")
        else:
            parts.append(f"{json.dumps(part)}: {json.dumps(entries)}")
    return "{" + ",\n ".join(parts) + "}\n"


if __name__ == "__main__":
    print(as_text(describe() | {"results": KEPT["results"]}), end="")
