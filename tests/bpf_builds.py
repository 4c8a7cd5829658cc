# SPDX-License-Identifier: BSD-2-Clause
"""Compiles variants of the BPF objects for tests, and makes the loader use them."""

from __future__ import annotations

import platform
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from pyxdp_gossip.bpf import libbpf
from tests import c_programs
from tools.paths import ROOT

# The flags of setup.py, without the one that depends on the target.
FLAGS: Final = (
    "-target", "bpf", "-mcpu=v3", "-std=gnu11", "-O2", "-g",
    "-Wall", "-Wextra", "-Werror", "-Wno-unused-parameter",
    "-idirafter", f"/usr/include/{platform.machine()}-linux-gnu",
)  # fmt: skip
WEAK_ORDER: Final = "-DXG_WEAK_ORDER"
# The objects for weakly ordered CPUs are kept below tests/, from where a guest's image takes them.
WEAK_FOLDER: Final = ROOT / "tests" / "build" / "weak-order"
# The objects that include csrc/bpf/lib/ordering.h.
ORDERED: Final = ("redirect", "sessions", "sent_resets", "egress")


def compiled(source: Path, folder: Path = c_programs.CACHE / "bpf", *defines: str) -> Path:
    """Returns the object for a BPF source, which is recompiled only if a source has changed."""
    flags = (*FLAGS, *defines)
    inputs = [source, *sorted(c_programs.CSRC.glob("bpf/**/*.[ch]"))]
    inputs += sorted(c_programs.CSRC.glob("packet/*.h"))
    return c_programs.made_once(
        folder / source.with_suffix(".o").name,
        " ".join(flags).encode() + b"".join(path.read_bytes() for path in inputs),
        lambda target: c_programs.compile_to(target, source, "clang", flags),
    )


@cache
def weakly_ordered() -> dict[str, Path]:
    """Compiles the objects as for arm64, and returns their paths by name."""
    return {
        name: compiled(c_programs.CSRC / "bpf" / f"{name}.bpf.c", WEAK_FOLDER, WEAK_ORDER)
        for name in ORDERED
    }


@contextmanager
def substituted(objects: Mapping[str, Path]) -> Iterator[None]:
    """Makes the loader take these files instead of the package's objects of the given names."""
    files = {path.name: path for path in libbpf.OBJECT_DIR.glob("*.bpf.o")}
    files |= {f"{name}.bpf.o": path for name, path in objects.items()}
    with TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        for name, path in files.items():
            (Path(folder) / name).symlink_to(path)
        patch.setattr(libbpf, "OBJECT_DIR", Path(folder))
        yield
