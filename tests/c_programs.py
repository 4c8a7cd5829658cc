# SPDX-License-Identifier: BSD-2-Clause
"""Compiles C files with sanitizers, once for all tests, and runs the programs in tests/c."""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tools.paths import ROOT

CSRC: Final = ROOT / "csrc"
PROGRAMS: Final = ROOT / "tests" / "c"
# The object files of the most recently compiled sources. `make test` runs as root, so each user has
# a folder of their own.
CACHE: Final = ROOT / "build" / f"tests-{os.geteuid()}"
CHECKED: Final = (
    "-std=gnu11", "-g1", "-fPIC", "-Wall", "-Wextra", "-Werror", "-fno-strict-aliasing",
    "-fno-omit-frame-pointer",
)  # fmt: skip
SANITIZERS: Final = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")
SANITIZED: Final = ("-O1", *CHECKED, *SANITIZERS)
FUZZED: Final = ("-O2", *CHECKED, *SANITIZERS)
RACING: Final = ("-O1", *CHECKED, "-fsanitize=thread", "-pthread")
OPTIMIZED: Final = (
    "-std=gnu11", "-O2", "-Wall", "-Wextra", "-Werror", "-fno-strict-aliasing", "-pthread",
)  # fmt: skip

# The source files of each component, for the programs that link it.
TABLE: Final = (
    "table/session_table.c", "table/session_cuckoo.c", "table/session_burst.c",
    "table/session_write_fast.c", "table/session_growth.c", "table/session_scan.c",
    "table/session_idle.c",
)  # fmt: skip
FORWARD: Final = (*TABLE, "forward/forward.c")
CODEC: Final = (
    *TABLE,
    "records/record_codec.c", "records/record_apply.c", "records/merge.c", "records/digest.c",
)  # fmt: skip

# The folder for linked programs, which is removed when the test run ends.
_FOLDER = TemporaryDirectory(prefix="xg-c-")


@cache
def version(compiler: str) -> bytes:
    """Returns a compiler's description of itself."""
    return subprocess.run([compiler, "--version"], check=True, capture_output=True).stdout


def made_once(target: Path, inputs: bytes, make: Callable[[Path], object]) -> Path:
    """Calls `make` to write `target`, unless it was already built from the same inputs.

    If several processes need the file at once, one builds it while the others wait.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    digest = hashlib.sha256(inputs).hexdigest()
    with target.with_name(f"{target.name}.of").open("a+") as made_of:
        fcntl.flock(made_of, fcntl.LOCK_EX)
        made_of.seek(0)
        if made_of.read() != digest or not target.exists():
            made_of.truncate(0)
            make(target)
            made_of.write(digest)
    return target


def compile_to(
    target: Path, source: Path, compiler: str, flags: tuple[str, ...], csrc: Path = CSRC
) -> Path:
    """Compiles a C file against the headers in the folder `csrc`."""
    command = [compiler, *flags, f"-I{csrc}", f"-I{PROGRAMS}", "-c", str(source), "-o", str(target)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return target


def _source_with_headers(source: Path, flags: tuple[str, ...]) -> bytes:
    """Returns the contents of a C file and of the headers that it includes."""
    command = ["gcc", "-MM", *flags, f"-I{CSRC}", f"-I{PROGRAMS}", str(source)]
    rule = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    names = [name.replace("\\", "") for name in re.findall(r"(?:\\.|[^\s\\])+", rule)[1:]]
    return b"".join(Path(name).read_bytes() for name in names)


@cache
def compiled(source: Path, compiler: str, flags: tuple[str, ...]) -> Path:
    """Returns the object file for a C file, which is recompiled only if its inputs have changed."""
    kind = f"{compiler}-{hashlib.sha256(' '.join(flags).encode()).hexdigest()[:8]}"
    defines = tuple(flag for flag in flags if flag.startswith(("-D", "-I")))
    return made_once(
        CACHE / kind / f"{source.parent.name}-{source.stem}.o",
        version(compiler) + _source_with_headers(source, defines),
        lambda target: compile_to(target, source, compiler, flags),
    )


def link(objects: list[Path], target: Path, compiler: str, *flags: str) -> Path:
    """Links object files into a program or a library."""
    command = [compiler, *flags, *map(str, objects), "-o", str(target)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return target


@cache
def program(
    main: Path, sources: tuple[str, ...], compiler: str, flags: tuple[str, ...], *linked: str
) -> Path:
    """Builds a program from `main` and `sources`, whose paths are absolute or relative to csrc."""
    objects = [compiled(CSRC / path, compiler, flags) for path in (main, *sources)]
    target = Path(_FOLDER.name) / f"{main.parent.name}-{main.stem}-{objects[0].parent.name}"
    return link(objects, target, compiler, *flags, *linked)


def build(name: str, compiler: str = "gcc", sources: tuple[str, ...] = ()) -> Path:
    """Builds tests/c/NAME.c and `sources` from csrc, with AddressSanitizer and UBSan."""
    return program(PROGRAMS / f"{name}.c", sources, compiler, SANITIZED)


def run(built: Path, *arguments: str, data: bytes = b"") -> str:
    """Runs a program, asserts that it succeeds, and returns its standard output."""
    done = subprocess.run([built, *arguments], input=data, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout.decode()
