# SPDX-License-Identifier: BSD-2-Clause
"""Runs each fuzz target on the seed inputs of `make fuzz`, and on every input that it has found."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.fuzz.targets import FOUND, TARGETS, build, build_replay, seeds

pytestmark = pytest.mark.slow


def inputs(name: str, folder: Path) -> list[Path]:
    """Writes each seed input to a file, and returns these files and the found inputs."""
    for number, data in enumerate(seeds(name)):
        (folder / f"seed-{number}").write_bytes(data)
    return [*folder.iterdir(), *(FOUND / name).glob("*")]


@pytest.mark.parametrize("name", TARGETS)
def test_fuzz_seeds_and_found_inputs_cause_no_out_of_bounds_access(
    name: str, tmp_path: Path
) -> None:
    files = inputs(name, tmp_path)
    done = subprocess.run([build_replay(name), *files], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    assert done.stdout == f"{len(files)} inputs\n"


@pytest.mark.full  # libFuzzer's instrumentation takes minutes to compile
@pytest.mark.parametrize("name", TARGETS)
def test_the_fuzzer_itself_reads_the_same_files(name: str, tmp_path: Path) -> None:
    files = inputs(name, tmp_path)
    done = subprocess.run([build(name), *files], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    assert done.stderr.count("Executed ") == len(files)
