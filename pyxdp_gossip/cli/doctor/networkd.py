# SPDX-License-Identifier: BSD-2-Clause
"""Reads whether systemd-networkd is configured to delete other programs' routes."""

from __future__ import annotations

from pathlib import Path
from typing import Final

# A file hides those of the same name in the later folders. Source: networkd.conf(5).
FOLDERS: Final = tuple(
    Path(top, "systemd") for top in ("/etc", "/run", "/usr/local/lib", "/usr/lib")
)
BOOLEANS: Final = {
    **dict.fromkeys(("1", "yes", "y", "true", "t", "on"), True),
    **dict.fromkeys(("0", "no", "n", "false", "f", "off"), False),
}


def manages_foreign_routes() -> bool:
    """Returns the value of ManageForeignRoutes. The last valid assignment wins."""
    is_managing = True
    for path in _files():
        section = ""
        for line in map(str.strip, _lines(path)):
            key, _, value = map(str.strip, line.partition("="))
            if line.startswith("["):
                section = line
            elif (section, key) == ("[Network]", "ManageForeignRoutes"):
                is_managing = BOOLEANS.get(value.lower(), is_managing)
    return is_managing


def _files() -> list[Path]:
    """Returns the main file and then the drop-ins, in the order in which they apply."""
    files: list[Path] = []
    for pattern in ("networkd.conf", "networkd.conf.d/[!.]*.conf"):
        by_name = {path.name: path for folder in reversed(FOLDERS) for path in folder.glob(pattern)}
        files += (by_name[name] for name in sorted(by_name))
    return files


def _lines(path: Path) -> list[str]:
    try:
        return path.read_text(errors="replace").splitlines()
    except OSError:
        return []
