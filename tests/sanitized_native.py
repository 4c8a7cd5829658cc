# SPDX-License-Identifier: BSD-2-Clause
"""Builds the Cython extensions with sanitizers, and runs pytest on them."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
from functools import cache
from pathlib import Path
from typing import Final

from tests import c_programs, examples
from tests.c_programs import CSRC
from tools.paths import ROOT

NATIVE: Final = ROOT / "pyxdp_gossip" / "_native"
ADDRESSES: Final = c_programs.SANITIZED
# gcc warns that ThreadSanitizer ignores fences. Those of the table only order atomic accesses.
THREADS: Final = (*c_programs.RACING, "-Wno-tsan")
# Further flags for the C files that Cython generates. Those files are large, so optimizing them
# would cost more time than it saves.
CYTHON: Final = ("-O0", "-w", f"-I{sysconfig.get_path('include')}", f"-I{NATIVE}")
EXAMPLES_MAX: Final = (
    50  # The examples per hypothesis test. Runs without sanitizers use the full number.
)

# This script replaces the package's extensions with the sanitized ones, and runs pytest. Its
# arguments are the path of core.so, followed by pytest's arguments. Pytest must not capture file
# descriptor 2, or the sanitizer's report would be lost when the process aborts.
CHILD: Final = """
import importlib.util, os, pathlib, sys
del os.environ["LD_PRELOAD"]
for short in ("rings", "core"):
    name, path = f"pyxdp_gossip._native.{short}", pathlib.Path(sys.argv[1]).with_stem(short)
    spec = importlib.util.spec_from_file_location(name, str(path))
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
import pytest
options = ["-v", "-x", "--capture=sys", "-p", "no:cacheprovider"]
status = pytest.main([*options, *sys.argv[2:]])
assert sys.modules[name].__file__ == sys.argv[1]
sys.exit(status)
"""


def _compiled(name: str, flags: tuple[str, ...]) -> Path:
    """Translates the extension "core" or "rings" with Cython, and returns its object file."""
    sources = sorted(NATIVE.glob("*.p[yx]*"))
    inputs = sys.version.encode() + b"".join(path.read_bytes() for path in sources)

    def translate(target: Path) -> None:
        command = [sys.executable, "-m", "cython", str(NATIVE / f"{name}.pyx"), "-o", str(target)]
        subprocess.run(command, check=True)

    source = c_programs.made_once(c_programs.CACHE / "native" / f"{name}.c", inputs, translate)
    return c_programs.compiled(source, "gcc", (*flags, *CYTHON))


@cache
def _objects(flags: tuple[str, ...]) -> dict[str, Path]:
    """Returns the extension's object files, keyed by their source's path in csrc or by "core"."""
    sources = {
        str(path.relative_to(CSRC)): path
        for path in sorted(CSRC.glob("*/*.c"))
        if path.parent.name != "bpf"
    }
    objects = {name: c_programs.compiled(path, "gcc", flags) for name, path in sources.items()}
    return objects | {"core": _compiled("core", flags)}


def _link(objects: dict[str, Path], folder: Path, flags: tuple[str, ...]) -> Path:
    c_programs.link([_compiled("rings", flags)], folder / "rings.so", "gcc", "-shared", *flags)
    return c_programs.link([*objects.values()], folder / "core.so", "gcc", "-shared", *flags)


def build(folder: Path, flags: tuple[str, ...] = ADDRESSES) -> Path:
    """Links the extension in `folder`, and returns its path."""
    return _link(_objects(flags), folder, flags)


def rebuilt_with(source: str, csrc: Path, folder: Path) -> Path:
    """Builds the extension with one source file, and its headers, from a modified copy of csrc."""
    target = folder / "changed.o"
    changed = c_programs.compile_to(target, csrc / source, "gcc", c_programs.SANITIZED, csrc)
    return _link(_objects(ADDRESSES) | {source: changed}, folder, ADDRESSES)


def run_pytest(
    extension: Path, *arguments: str, library: str = "libasan.so"
) -> subprocess.CompletedProcess[str]:
    """Runs pytest in a child process that uses this extension as `_native.core`.

    Any sanitizer report makes the child exit with an error status.
    """
    find_runtime = ["gcc", f"-print-file-name={library}"]
    runtime = subprocess.run(
        find_runtime, check=True, capture_output=True, text=True
    ).stdout.strip()
    environment = os.environ | {
        "LD_PRELOAD": runtime,
        # Allocation stack traces are kept short, because Python allocates very often.
        "ASAN_OPTIONS": "detect_leaks=0:malloc_context_size=2",
        "PYTHONMALLOC": "malloc",  # The sanitizer cannot see into Python's own allocator.
        "UBSAN_OPTIONS": "print_stacktrace=1",
        examples.LIMIT_VARIABLE: str(examples.examples(EXAMPLES_MAX)),
    }
    command = [sys.executable, "-c", CHILD, str(extension), *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, check=False, env=environment, cwd=ROOT
    )
