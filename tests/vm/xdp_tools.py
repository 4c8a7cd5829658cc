# SPDX-License-Identifier: BSD-2-Clause
"""Builds libxdp, xdp-filter and xdpdump from the Debian 14 source against this machine's libraries.

The libxdp dispatcher in Debian 12 and 13 rejects programs that modify packets, and the binary
packages of Debian 14 need a newer C library. The build runs once and takes ten seconds.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Final

from tools import debian_packages
from tools.apt import run
from tools.debian_packages import CACHE
from tools.needs import CannotRunError

PACKAGE: Final = "xdp-tools"
TREE: Final = CACHE / PACKAGE
LIBRARIES: Final = TREE / "lib"
BINARIES: Final = TREE / "sbin"
NEEDED: Final = ("clang", "gcc", "m4", "make", "pkg-config")
BUILT: Final = ("xdp-filter", "xdp-dump")


def files() -> list[Path]:
    """Returns the files that a guest needs, at the paths that they were built for.

    Raises:
        CannotRunError: the source is unavailable, or it does not compile.
    """
    stamp = TREE.with_suffix(".json")
    if not _is_built_for(TREE, stamp):
        missing = [name for name in NEEDED if shutil.which(name) is None]
        if missing:
            raise CannotRunError(f"{PACKAGE} is built here: run apt-get install {missing[0]}")
        source = debian_packages.fetch_source(PACKAGE)
        _build(source)
        stamp.write_text(json.dumps({"source": source.name, "tree": str(TREE)}))
    return [LIBRARIES / "libxdp.so.1", *LIBRARIES.glob("bpf/*.o"), *BINARIES.iterdir()]


def _is_built_for(tree: Path, stamp: Path) -> bool:
    """Returns whether the library and the tools were built to load their BPF programs from `tree`.

    If the build folder was copied from another checkout, they still refer to that checkout.
    """
    return stamp.exists() and json.loads(stamp.read_text()).get("tree") == str(tree)


def _build(source: Path) -> None:
    """Builds and installs into TREE, from where the library and tools load their BPF programs."""
    work = CACHE / f"{PACKAGE}-source"
    for folder in (work, TREE):
        shutil.rmtree(folder, ignore_errors=True)
    work.mkdir()
    run("tar", "-xf", str(source), "-C", str(work), "--strip-components=1")
    here = ("env", "-C", str(work), f"PREFIX={TREE}", "PRODUCTION=1", "FORCE_SYSTEM_LIBBPF=1")
    run(*here, "sh", "configure")
    run(*here, "make", "libxdp_install")
    for name in BUILT:
        run(*here, "make", "-C", name, "install")
    shutil.rmtree(work)
