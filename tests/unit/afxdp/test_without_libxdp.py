# SPDX-License-Identifier: BSD-2-Clause
"""Tests a machine without libxdp: most features work, and the others name the missing package."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.cli.golden_files import write_state

# This code makes the import fail as it does when the shared library is missing.
BLOCK = """
import sys
class Missing:
    def find_spec(self, name, path=None, target=None):
        if name == "pyxdp_gossip._native.libxdp":
            raise ImportError("libxdp.so.1: cannot open shared object file")
sys.meta_path.insert(0, Missing())
"""


def run(code: str, *words: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-c", BLOCK + code, *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "words",
    [
        ("keygen",),
        ("--help",),
    ],
    ids=lambda words: words[0],
)
def test_offline_commands_work_without_libxdp(words: tuple[str, ...]) -> None:
    done = run("from pyxdp_gossip.cli import main; main()", *words)
    assert (done.returncode, done.stderr) == (0, "")


def test_simulator_works_without_libxdp() -> None:
    done = run("from tools.sim.__main__ import main; main()", "--hosts", "2")
    assert (done.returncode, done.stderr) == (0, "")


def test_explain_with_a_state_file_works_without_libxdp(tmp_path: Path) -> None:
    words = ("explain", "--state", str(write_state(tmp_path)), "00" * 60)
    done = run("from pyxdp_gossip.cli import main; main()", *words)
    assert (done.returncode, done.stderr) == (0, "")


def test_tables_templates_and_gossip_core_import_without_libxdp() -> None:
    names = "SessionTable, HeaderTemplate, GossipCore, Forwarder, Config, Session, TunnelReceiver"
    done = run(f"from pyxdp_gossip import {names}")
    assert (done.returncode, done.stderr) == (0, "")


def test_run_without_libxdp_names_the_packages_to_install(tmp_path: Path) -> None:
    done = run("from pyxdp_gossip.cli import main; main()", "run", "--config", str(tmp_path))
    assert done.returncode == 2
    assert "libxdp.so.1 cannot be loaded: install libxdp1 and libbpf1 (Debian" in done.stderr
    assert done.stderr.count("\n") == 1
