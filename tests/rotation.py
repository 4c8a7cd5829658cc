# SPDX-License-Identifier: BSD-2-Clause
"""Orders the work of a run that has a deadline, so that successive commits cover all of it."""

from __future__ import annotations

import subprocess
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path, PurePosixPath
from typing import Final, TypeVar

from tools.paths import ROOT

Item = TypeVar("Item")

# CI gets a fresh clone, which does not show where a submission begins. So the commits of this time
# before the newest one count as submitted.
SUBMISSION_S: Final = 4 * 3600
# A folder's tests are in the test folders of the same name, and in these.
TESTED_IN: Final = {
    "csrc": ("native", "xdp", "loop", "forwarding", "hand_off", "packets"),
    "agent": ("agents",),
    "_native": ("native",),
    "dataplane": ("attach", "xdp"),
    "announce": ("maintenance",),
    "cli": ("commands",),
    "gossip": ("sim",),
    "docs": ("commands", "released"),
    "packages": ("packaging",),
}


def _git(*words: str, checkout: Path) -> str:
    return subprocess.check_output(["git", *words], cwd=checkout, text=True)


def head(checkout: Path = ROOT) -> str:
    """Returns the hash of the newest commit."""
    return _git("rev-parse", "HEAD", checkout=checkout).strip()


def submitted_paths(checkout: Path = ROOT) -> set[str]:
    """Returns the files that the submitted commits touch."""
    since = int(_git("log", "-1", "--format=%ct", checkout=checkout)) - SUBMISSION_S
    listing = _git("log", f"--since=@{since}", "--format=", "--name-only", "-z", checkout=checkout)
    return set(filter(None, listing.split("\0")))


def rotated(items: Sequence[Item], commit: str) -> list[Item]:
    """Returns the items in their order, beginning at a place that the commit's hash selects."""
    start = int(commit, 16) % max(len(items), 1)
    return [*items[start:], *items[:start]]


def in_order(test_files: Iterable[str], paths: Collection[str], commit: str) -> list[str]:
    """Returns the rotated files, with those first whose folder the changed `paths` concern."""
    folders = {PurePosixPath(path).parent for path in paths}
    names = {name for folder in folders if folder.parts[:1] != ("tests",) for name in folder.parts}
    names |= {other for name in names for other in TESTED_IN.get(name, ())}

    def is_touched(test_file: str) -> bool:
        folder = PurePosixPath(test_file).parent
        return folder.name in names or any(
            each == folder or (len(folder.parts) > 2 and each.is_relative_to(folder))
            for each in folders
        )

    return sorted(rotated(sorted(test_files), commit), key=lambda file: not is_touched(file))
