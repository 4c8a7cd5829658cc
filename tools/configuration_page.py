# SPDX-License-Identifier: BSD-2-Clause
"""Generates configuration.md from the definitions of all keys. `make docs` runs it."""

from __future__ import annotations

from collections.abc import Iterator

from pyxdp_gossip.config.config import TABLES
from pyxdp_gossip.config.schema import toml_of
from tools.paths import ROOT

PAGE = ROOT / "docs/reference/configuration.md"
HEAD = """\
# Configuration

Each host has one TOML file. `pyxdp-gossip config example` writes one with every key, `config check
FILE` lists the errors, and `config show FILE` prints services and each `[section]`'s
effective values. `config check` accepts a file for any host; `doctor` also checks it against this
host's interfaces.

`pyxdp-gossip reload` adds and removes services, and applies changes of keys marked *live*.
Others need a restart, and `mode` may need [`leave`](hosts.md#nic-drivers).

Numbers and booleans may be in quotes, and words such as `"TCP"` in any letter case. Spaces around a
value are ignored, except in a path. An IPv6 address may be in brackets. A list may be one value, or
one string with commas: `port = "80, 443"`. Entries may repeat or overlap if they agree. A
`[[service]]` for a single VIP or a narrower prefix overrides the keys that it sets, and inherits
the others from the wider prefix. A value with two readings, such as `500.000` or `"8,080"`, is
refused. Without the leading zero, as in `"22,443"`, a comma separates two numbers.
"""


def lines() -> Iterator[str]:
    """Yields the lines of the page."""
    yield HEAD
    for name, table in TABLES.items():
        yield f"## {f'[[{name}]]' if table.is_list else f'[{name}]'}\n"
        yield f"{table.meaning}\n"
        yield "| key | example | default | meaning | cost |"
        yield "|---|---|---|---|---|"
        for key, row in table.keys.items():
            default = "required" if row.is_required else f"`{toml_of(row.default)}`"
            default, example = row.default_is or default, f"`{row.example}`"
            meaning = f"{row.meaning} *Live.*" if row.is_live else row.meaning
            cells = (
                f"`{key}`",
                "" if example == default else example,
                default,
                meaning,
                row.price,
            )
            yield f"| {' | '.join(cells)} |".replace("|  |", "| |")
        yield ""


def page() -> str:
    """Returns the page's text, with a final newline."""
    return "\n".join(lines()).rstrip() + "\n"


if __name__ == "__main__":
    PAGE.write_text(page())
