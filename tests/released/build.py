# SPDX-License-Identifier: BSD-2-Clause
"""Builds released packages from the git history, for tests that run them beside this version."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from pyxdp_gossip.release import COMPATIBLE
from tools.paths import ROOT

FIRST: Final = COMPATIBLE[0]
BEFORE_HAND_OFF: Final = "b8376504316c"
"""The last release without the hand-off, and without XG_MARK_HANDED_OFF and XG_MARK_UNKNOWN_ID."""
NEWEST: Final = COMPATIBLE[-1]
QUICK: Final = {"CFLAGS": "-O0 -fno-lto", "LDFLAGS": "-fno-lto"}


def folder_of(release: str) -> Path:
    """Returns the folder in which a release is built."""
    return ROOT / "build" / f"released-{release[:7]}"


def missing(release: str = FIRST) -> str | None:
    """Returns the reason why the release cannot be built here, or None if it can."""
    found = subprocess.run(
        ["git", "cat-file", "-e", f"{release}^{{commit}}"], cwd=ROOT, capture_output=True
    )
    if found.returncode:
        return f"commit {release[:7]} is not in this copy's history"
    version = subprocess.run(["clang", "-dumpversion"], capture_output=True, text=True, check=True)
    if release == FIRST and int(version.stdout.partition(".")[0]) >= 19:
        return "the kernel refuses the release's XDP program as clang 19 compiles it"
    return None


def released(release: str = FIRST) -> Path:
    """Returns the folder to prepend to PYTHONPATH. The release is built once per checkout.

    Two processes may build at the same time. Each uses its own temporary folder, and the first to
    finish wins.
    """
    folder = folder_of(release)
    if not folder.exists():
        folder.parent.mkdir(exist_ok=True)
        unfinished = Path(tempfile.mkdtemp(prefix="unfinished-", dir=folder.parent))
        try:
            archive = subprocess.run(
                ["git", "archive", release], cwd=ROOT, capture_output=True, check=True
            )
            subprocess.run(["tar", "x"], cwd=unfinished, input=archive.stdout, check=True)
            build = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
            subprocess.run(
                build, cwd=unfinished, env=os.environ | QUICK, capture_output=True, check=True
            )
            unfinished.replace(folder)
        except OSError:
            if not folder.exists():
                raise
        finally:
            shutil.rmtree(unfinished, ignore_errors=True)
    return folder


if __name__ == "__main__":
    # Only tests that are marked `full` run the older releases, and they build them.
    print(f"released version: {missing(NEWEST) or released(NEWEST)}")
