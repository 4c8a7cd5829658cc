# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `tomllib` reads back whatever the TOML writer has written."""

from __future__ import annotations

import sys
import tomllib
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip.config.schema import to_toml, toml_of

VALUES = st.recursive(
    st.text() | st.booleans() | st.integers() | st.floats(allow_nan=False),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=4,
)
TABLES = st.dictionaries(st.text(), VALUES, max_size=3)


@given(st.dictionaries(st.text(), TABLES | st.lists(TABLES, min_size=1, max_size=2), max_size=3))
def test_toml_tables_survive_a_round_trip(tables: dict[str, Any]) -> None:
    assert tomllib.loads(to_toml(tables)) == tables


def test_toml_string_may_have_every_character() -> None:
    surrogates = range(0xD800, 0xE000)
    text = "".join(chr(code) for code in range(sys.maxunicode + 1) if code not in surrogates)
    assert list(tomllib.loads(f"key = {toml_of(text)}")["key"]) == list(text)
