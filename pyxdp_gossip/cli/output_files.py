# SPDX-License-Identifier: BSD-2-Clause
"""Keeps a command from overwriting its inputs, a key file or a configuration."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.config.text_file import parse_toml, read_text, secret_path
from pyxdp_gossip.errors import ConfigError

# Matches a line with a gossip key, even in a damaged file, or a whole file with a QUIC-LB key.
KEY: Final = re.compile(r"^[ \t]*\d+[ \t]+[A-Za-z0-9+/]{43}=|\A\s*([0-9a-fA-F]{2}\s*){16}\Z", re.M)
CONFIG_TABLES: Final = frozenset(("host", "gossip", "service"))


def check_outputs(
    *outputs: Path | None, inputs: Iterable[Path | None] = (), config: Path | None = None
) -> None:
    """Checks a command's output files before it writes any. None stands for an absent argument.

    Args:
        config: The command's configuration. It is an input, and so are the files that it names.

    Raises:
        ConfigError: An output is also an input or another output, or has keys or settings.
    """
    used = list(filter(None, (*inputs, config)))
    for path in filter(None, outputs):
        if any(_is_same(path, other) for other in used):
            reason = "is specified twice"
        elif KEY.search(text := _text(path)):
            reason = "contains a key"
        elif CONFIG_TABLES.intersection(_tables(text)):
            reason = "contains a configuration"
        elif config and any(_is_same(path, other) for other in _named_files(config)):
            reason = f"is used by {config}"
        else:
            used.append(path)
            continue
        raise ConfigError(f"{path}: this file {reason}; choose another output file")


def _is_same(path: Path, other: Path) -> bool:
    if os.path.isfile(path) and os.path.isfile(other):
        return path.samefile(other)  # This also detects hard links and bind mounts.
    return os.path.realpath(path) == os.path.realpath(other)


def _text(path: Path) -> str:
    """Returns the text of a regular file, or "". Reading a pipe would block, or consume it."""
    with suppress(ConfigError):
        return read_text(path) if os.path.isfile(path) else ""
    return ""


def _tables(text: str) -> dict[str, Any]:
    with suppress(ConfigError):
        return parse_toml(text, "")
    return {}


def _named_files(config: Path) -> Iterator[Path]:
    """Yields the files that a configuration names, even if it is invalid, as for `doctor`."""
    for entry in _tables(_text(config)).values():
        for table in entry if isinstance(entry, list) else [entry]:
            for key, name in table.items() if isinstance(table, dict) else ():
                if key.endswith("_file") and isinstance(name, str) and "\0" not in name:
                    yield secret_path(config.parent, Path(name))
