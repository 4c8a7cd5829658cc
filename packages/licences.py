# SPDX-License-Identifier: BSD-2-Clause
"""Adds to each wheel the licences of the shared libraries that auditwheel has copied into it.

The libraries are Debian's, so their notices are the copyright files of their packages. A cross
build takes its libraries from the same Debian release as this machine.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

DOCUMENTS: Final = Path("/usr/share/doc")
# A copyright file refers to these texts instead of containing them (Debian Policy, section 12.5).
COMMON: Final = re.compile(r"/usr/share/common-licenses/[\w.-]*\w")


def package_of(library: str) -> tuple[str, str]:
    """Returns the Debian package of a library such as "libbpf", and its source with the version."""

    def query(*words: str) -> str:
        return subprocess.check_output(["dpkg-query", *words], text=True)

    package = query("--search", f"*/{library}.so.*").partition(": ")[0]
    source = query("--show", "--showformat=${source:Package} ${source:Version}", package)
    return package.partition(":")[0], source


def write_notices(library: str, folder: Path) -> None:
    """Creates `folder` with a library's origin, copyright notices and licence texts."""
    package, source = package_of(library)
    notices = (DOCUMENTS / package / "copyright").read_text(encoding="utf-8")
    origin = f"{library} was built from Debian's source package {source}.\n\n"
    folder.mkdir()
    (folder / "copyright").write_text(origin + notices, encoding="utf-8")
    for text in set(COMMON.findall(notices)):
        shutil.copy(text, folder)


def add_licences(wheel: Path) -> None:
    """Replaces the wheel with one that has a folder for each library in `.dist-info/licenses`."""
    tool = [sys.executable, "-m", "wheel"]
    with tempfile.TemporaryDirectory() as folder:
        subprocess.check_output([*tool, "unpack", "--dest", folder, wheel])
        (tree,) = Path(folder).iterdir()
        (licences,) = tree.glob("*.dist-info/licenses")
        for file in tree.glob("*.libs/*"):
            library = file.name.partition("-")[0]  # auditwheel appends a hash.
            write_notices(library, licences / library)
        wheel.unlink()
        subprocess.check_output([*tool, "pack", "--dest-dir", wheel.parent, tree])


if __name__ == "__main__":
    for name in sys.argv[1:]:
        add_licences(Path(name))
