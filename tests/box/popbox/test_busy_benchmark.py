# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the benchmark of a busy POP runs, at its smallest size."""

import pytest

from bench.host import busy


@pytest.mark.full
@pytest.mark.usefixtures("no_box")
def test_busy_benchmark_opens_connections_of_both_kinds() -> None:
    rows = busy.run(1, busy.QUICK)
    assert [row["what"] for row in rows] == ["real sockets", "injected events"]
    assert all(row["ours"] > 0 and row["theirs"] > 0 for row in rows)
