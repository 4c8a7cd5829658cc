# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the digest of the maps' layout follows the headers' code, and not their wording."""

from __future__ import annotations

import runpy
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip.forward.stats import SENTENCES
from tools.paths import ROOT

ChangesDigest = Callable[[str, str, str], bool]


@pytest.fixture
def setup_py(monkeypatch):
    monkeypatch.setattr("setuptools.setup", lambda **_: None)
    return runpy.run_path(str(ROOT / "setup.py"))


def test_headers_are_known_to_have_the_released_layout(setup_py):
    digest = setup_py["layout_digest"]()
    assert digest in setup_py["SAME_LAYOUT"], (
        f"the digest is now 0x{digest:016X}: see 'Changing a BPF header' in CONTRIBUTING.md"
    )


@pytest.fixture
def changes_digest(tmp_path: Path, setup_py) -> ChangesDigest:
    """Returns a function that edits a copy of a header, and returns whether the digest changed."""
    layout_digest = setup_py["layout_digest"]
    csrc = shutil.copytree(ROOT / "csrc", tmp_path / "csrc")

    def edit(header: str, old: str, new: str) -> bool:
        text = (csrc / header).read_text()
        assert old in text
        (csrc / header).write_text(text.replace(old, new, 1))
        return bool(layout_digest(csrc) != layout_digest())

    return edit


@pytest.mark.parametrize(
    ("header", "old", "new"),
    [
        ("packet/stats.h", SENTENCES["passed_own"], r"Other \"words\" /* here."),
        ("packet/stats.h", SENTENCES["tx_refused"], "Other words."),
        ("packet/stats.h", "\tX(passed_own,", "\t\\\n\tX(passed_own,"),
        ("packet/xg_types.h", "struct xg_key4 {", '/* A "new\n * comment. */\nstruct xg_key4\n{'),
        ("bpf/lib/maps.h", '} config SEC(".maps");', '}  config SEC( ".maps" ); // A comment.'),
    ],
    ids=["verdict", "side counter", "continued line", "comment", "white space"],
)
def test_rewording_keeps_the_digest(
    changes_digest: ChangesDigest, header: str, old: str, new: str
) -> None:
    assert not changes_digest(header, old, new)


@pytest.mark.parametrize(
    ("header", "old", "new"),
    [
        ("packet/stats.h", "\tX(passed_own,", '\tX(added, PASS, "New.") \\\n\tX(passed_own,'),
        ("packet/xg_types.h", "__u32 waiting;", "__u16 waiting;"),
        ("packet/reset_rules.h", "__u8 loss;", "__u16 loss;"),
        ("packet/map_layout.h", "XG_PEERS 1024", "XG_PEERS 2048"),
        ("packet/map_layout.h", "XG_PEERS 1024\n", "XG_PEERS\n1024\n"),
        ("bpf/lib/retransmits.h", "#define TICKS(ns)", "#define TICKS (ns)"),
        ("bpf/lib/maps.h", '".maps"', '".data"'),
    ],
    ids=["counter", "field", "map value", "size", "end of a macro", "macro parameter", "section"],
)
def test_changed_layout_changes_the_digest(
    changes_digest: ChangesDigest, header: str, old: str, new: str
) -> None:
    assert changes_digest(header, old, new)
