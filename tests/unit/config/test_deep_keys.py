# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a key with very many dots is refused before `tomllib` spends gigabytes on it."""

from __future__ import annotations

import tomllib

import pytest

from pyxdp_gossip.config.text_file import parse_toml
from pyxdp_gossip.errors import ConfigError

QUOTES = ('"', "'", '"' * 3, "'" * 3)
VALUES = (
    *(f"{quote}#{'a.' * 99}{quote}" for quote in QUOTES),
    *(f"{quote}\n{quote[:2]}{'a.' * 99}{quote[0]}{quote}" for quote in QUOTES[2:]),
    r'"\"\\"', r"'\'", '""', '"' * 6, f"[{'1.5, ' * 99}]", f"[ # {QUOTES[2]}{'a.' * 99}\n]",
)  # fmt: skip


@pytest.mark.parametrize("form", ["%s = 1", "[%s]", "[[%s]]", "x = {%s = 1}", "%s"])
@pytest.mark.parametrize("part", ["a.", '"#" . ', "''\t."])
def test_deep_key_never_reaches_the_parser(monkeypatch, form, part):
    monkeypatch.delattr(tomllib, "loads")
    with pytest.raises(ConfigError, match="pop:2: a key has more than 16 dots"):
        parse_toml("\n" + form % (part * 20_000 + "a"), "pop")


@pytest.mark.parametrize("value", VALUES, ids=range(len(VALUES)))
def test_value_neither_counts_as_a_deep_key_nor_hides_one(value):
    assert parse_toml(f"x = {value}", "pop") == tomllib.loads(f"x = {value}")
    with pytest.raises(ConfigError, match="dots"):
        parse_toml(f"x = {{y = {value}, {'a.' * 17}a = 1}}", "pop")
