# SPDX-License-Identifier: BSD-2-Clause
"""Compiles variants of the BPF objects for tests, and makes the loader use them."""

from __future__ import annotations

import platform
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from pyxdp_gossip.linux.bpf import libbpf
from tests import c_programs
from tools import conda_forge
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
# The packages of conda-forge, by the name of their folder in build/clang. Each is downloaded once.
NEWER_CLANGS: Final = {"clang22": "clang=22", "newest": "clang"}


def compiled(
    source: Path, folder: Path = c_programs.CACHE / "bpf", *more_flags: str, clang: str = "clang"
) -> Path:
    """Returns the object for a BPF source, which is recompiled only if an input has changed."""
    flags = (*FLAGS, *more_flags)
    inputs = [source, *sorted(c_programs.CSRC.glob("bpf/**/*.[ch]"))]
    inputs += sorted(c_programs.CSRC.glob("packet/*.h"))
    sources = b"".join(path.read_bytes() for path in inputs)
    return c_programs.made_once(
        folder / source.with_suffix(".o").name,
        c_programs.version(clang) + " ".join(flags).encode() + sources,
        lambda target: c_programs.compile_to(target, source, clang, flags),
    )


@cache
def weakly_ordered() -> dict[str, Path]:
    """Compiles the objects as for arm64, and returns their paths by name."""
    return {
        name: compiled(c_programs.CSRC / "bpf" / f"{name}.bpf.c", WEAK_FOLDER, WEAK_ORDER)
        for name in ORDERED
    }


@dataclass(frozen=True, slots=True)
class NewerBuild:
    """The objects of one of NEWER_CLANGS, for x86-64 or for weakly ordered CPUs."""

    clang: str
    is_weak: bool

    def __str__(self) -> str:
        return self.clang + "-weak-order" * self.is_weak

    @property
    def objects(self) -> dict[str, Path]:
        """The paths of the objects by name. Like WEAK_FOLDER, they are part of a guest's image."""
        every = sorted(path.name.split(".")[0] for path in libbpf.OBJECT_DIR.glob("*.bpf.o"))
        folder = WEAK_FOLDER.with_name(str(self))
        return {name: folder / f"{name}.bpf.o" for name in (ORDERED if self.is_weak else every)}

    def compile(self) -> None:
        """Downloads the compiler and compiles the objects, unless they are cached."""
        package = NEWER_CLANGS[self.clang]
        prefix = c_programs.made_once(
            ROOT / "build" / "clang" / self.clang,
            package.encode(),
            lambda target: conda_forge.install(target, package),
        )
        # Warnings do not fail a user's build either. Clang 22 has some for libbpf 1.1's macros.
        flags = ["-Wno-error", WEAK_ORDER] if self.is_weak else ["-Wno-error"]
        for name, path in self.objects.items():
            source = c_programs.CSRC / "bpf" / f"{name}.bpf.c"
            compiled(source, path.parent, *flags, clang=str(prefix / "bin" / "clang"))


NEWER_BUILDS: Final = tuple(
    NewerBuild(clang, is_weak) for clang in NEWER_CLANGS for is_weak in (False, True)
)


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
