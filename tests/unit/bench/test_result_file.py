# SPDX-License-Identifier: BSD-2-Clause
"""Tests the layout of a benchmark's result file."""

import json
from pathlib import Path

import pytest

from bench.harness.result_file import Result, read, write


@pytest.mark.parametrize("count", [0, 1, 3])
def test_each_row_is_written_on_one_line(count: int, tmp_path: Path) -> None:
    rows = [{"note": "two\nlines", "samples": [1.5, number]} for number in range(count)]
    result, path = Result("xdp", {"cpus": [0, 1]}, "bench xdp", 1, rows), tmp_path / "xdp.json"
    write(path, result)
    assert read(path) == result
    lines = [line.strip(" ,") for line in path.read_text().splitlines() if "samples" in line]
    assert [json.loads(line) for line in lines] == rows
