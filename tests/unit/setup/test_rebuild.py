# SPDX-License-Identifier: BSD-2-Clause
"""Tests what `make setup` compiles again after a change."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tools.paths import ROOT

STAMP = ".venv/.built"
FILES = (
    "csrc/bpf/redirect.bpf.c", "csrc/bpf/lib/maps.h", "csrc/packet/stats.h", "csrc/table/table.c",
    "pyxdp_gossip/_native/core.pyx", "pyxdp_gossip/release.py", "setup.py", "pyproject.toml",
    "packages/constraints.txt", ".venv/.packages", STAMP,
)  # fmt: skip


@pytest.mark.parametrize(
    ("changed", "is_bpf_only"),
    [
        (["csrc/bpf/lib/maps.h"], True),
        (["csrc/bpf/lib/maps.h", "csrc/bpf/redirect.bpf.c"], True),
        (["csrc/bpf/lib/maps.h", "csrc/packet/stats.h"], False),
        (["csrc/packet/stats.h"], False),
        (["csrc/table/table.c"], False),
        (["pyxdp_gossip/_native/core.pyx"], False),
        (["setup.py"], False),
    ],
)
def test_only_a_change_in_csrc_bpf_spares_the_extensions(
    tmp_path: Path, changed: list[str], is_bpf_only: bool
) -> None:
    shutil.copy(ROOT / "Makefile", tmp_path)
    for name in FILES:
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        os.utime(path, (1, 2 if name in changed else 1))
    commands = subprocess.run(
        ["make", "--dry-run", STAMP],
        cwd=tmp_path, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    assert ("setup.py -q build_bpf" in commands) == is_bpf_only
    assert ("--no-deps -e ." in commands) != is_bpf_only
