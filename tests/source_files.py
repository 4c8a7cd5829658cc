# SPDX-License-Identifier: BSD-2-Clause
"""Lists the project's own files, in a clone and in an unpacked archive."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from tools.paths import ROOT


def source_files(root: Path = ROOT) -> list[str]:
    """Returns the relative names of all files that are not ignored, whether committed or not."""
    with tempfile.TemporaryDirectory() as empty:
        repository = root / ".git"
        if not repository.exists():  # An empty repository is enough to apply the .gitignore files.
            subprocess.run(["git", "init", "-q", "--bare", empty], check=True)
            repository = Path(empty)
        git = ["git", f"--git-dir={repository}", f"--work-tree={root}"]
        words = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output([*git, *words], cwd=root, text=True).split("\0")
    return [name for name in names if (root / name).is_file()]
