# SPDX-License-Identifier: BSD-2-Clause
"""Builds libxdp, xdp-filter and xdpdump from the Debian 14 source against this machine's libraries.

The libxdp dispatcher in Debian 12 and 13 rejects programs that modify packets, and the binary
packages of Debian 14 need a newer C library. The build runs once.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

from tools import debian_packages
from tools.apt import TIMEOUT_S
from tools.debian_packages import CACHE
from tools.locks import locked
from tools.needs import CannotRunError

PACKAGE: Final = "xdp-tools"
TREE: Final = CACHE / f"{PACKAGE}-built"
# The library and the tools load their BPF programs from here. In a guest, this is a link to TREE.
# The Makefiles quote no path, so they must never see that of the checkout.
PREFIX: Final = f"/opt/{PACKAGE}"
LIBRARIES: Final = TREE / "lib"
BINARIES: Final = TREE / "sbin"
SCRIPT: Final = """
tar -xf "$0" --strip-components=1
sh configure
for goal in libxdp_install "-C xdp-filter install" "-C xdp-dump install"; do
    make $goal 'DESTDIR=$(LIB_DIR)/../installed'
done
"""
VARIABLES: Final = {"PREFIX": PREFIX, "PRODUCTION": "1", "FORCE_SYSTEM_LIBBPF": "1"}
LAST_LINES: Final = 15  # A compiler's message is followed by a line from each level of make.


def files() -> list[Path]:
    """Returns the files that a guest needs. One process builds them, while any others wait.

    Raises:
        CannotRunError: the source is unavailable, or it does not compile.
    """
    with locked(TREE):
        if not TREE.exists():
            _build(debian_packages.fetch_source(PACKAGE))
    return [TREE / "lib/libxdp.so.1", *TREE.glob("lib/bpf/*.o"), *TREE.glob("sbin/*")]


def _build(source: Path) -> None:
    """Creates TREE, without the caller's variables such as CFLAGS, LIBDIR and MAKEFLAGS."""
    work = TREE.with_name(f"{PACKAGE}-source")
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    done = subprocess.run(
        ["sh", "-ec", SCRIPT, source], cwd=work, env={"PATH": os.environ["PATH"], **VARIABLES},
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=TIMEOUT_S,
    )  # fmt: skip
    if done.returncode:
        summary = f"{PACKAGE} does not build; `make test-setup` installs the packages that it needs"
        raise CannotRunError("\n".join([summary, *done.stdout.splitlines()[-LAST_LINES:]]))
    (work / f"installed{PREFIX}").rename(TREE)
    shutil.rmtree(work)
