# SPDX-License-Identifier: BSD-2-Clause
"""Reads the tables of the drivers' README."""

from __future__ import annotations

import re
from pathlib import Path

from pyxdp_gossip.linux.drivers import quirks

DEVICES = Path(quirks.__file__).with_name("README.md")


def rows_of(table: int) -> dict[str, str]:
    """Returns the table rows by driver name, from the section with this index."""
    section = DEVICES.read_text().split("\n## ")[1 + table]
    return dict(re.findall(r"^\| `(\w+)` \|(.*)$", section, re.M))
