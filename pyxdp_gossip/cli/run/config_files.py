# SPDX-License-Identifier: BSD-2-Clause
"""Detects changes of the configuration file, and of the key files that it names."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from pyxdp_gossip.config.gossip import credential_source
from pyxdp_gossip.config.text_file import read_text, read_toml, secret_path
from pyxdp_gossip.config.value_types import PATH
from pyxdp_gossip.errors import ConfigError


class ConfigFiles:
    """A snapshot of a configuration's files. It keeps only digests, because some are secret."""

    def __init__(self, path: Path) -> None:
        self._digests = {path: _digest(path)}
        if self._digests[path]:
            with suppress(ConfigError, ValueError, OSError):  # Loading the file reports these.
                self._digests |= {file: _digest(file) for file in _key_files(path)}

    def have_changed(self) -> bool:
        """Returns whether any file now differs from the snapshot."""
        return any(_digest(file) != digest for file, digest in self._digests.items())


def _key_files(path: Path) -> Iterator[Path]:
    for name, tables in read_toml(path).items():
        for table in tables if isinstance(tables, list) else [tables]:
            if isinstance(table, dict) and "key_file" in table:
                file = secret_path(path.parent, PATH.read(table["key_file"]))
                yield credential_source(file, path.parent) if name == "gossip" else file


def _digest(path: Path) -> bytes | None:
    """Returns None for an unreadable file, and for a pipe, whose reader could block."""
    try:
        return hashlib.sha256(read_text(path).encode()).digest() if path.is_file() else None
    except (ConfigError, OSError):
        return None
