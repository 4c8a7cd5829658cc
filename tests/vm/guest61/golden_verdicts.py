# SPDX-License-Identifier: BSD-2-Clause
"""Compares the XDP program's verdicts in the guest with the golden packets."""

from __future__ import annotations

from collections.abc import Sequence

from tests.kernel.dataplane_fixture import HostUnderTest
from tests.vm.rows import Row

ETHERNET_BYTES = 14


def check(host: HostUnderTest, rows: Sequence[Row]) -> None:
    """Asserts that each golden packet gets its verdict and output through BPF_PROG_TEST_RUN."""
    differences = []
    rows = [row for row in rows if len(row.frame) >= ETHERNET_BYTES]
    assert rows
    for row in rows:
        verdict = host.run_golden(row)
        if verdict.ending != row.ending:
            differences.append(f"{row.description}: {row.ending}, here {verdict.ending}")
        elif verdict.action != "drop" and verdict.frame != row.output:
            differences.append(f"{row.description}: {verdict.frame.hex()}")
    assert differences == []
