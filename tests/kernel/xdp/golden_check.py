# SPDX-License-Identifier: BSD-2-Clause
"""Compares the XDP program's verdicts and output with the golden packets."""

from __future__ import annotations

from collections.abc import Sequence

from tests.golden.packets import Golden, plain_rows
from tests.golden.quic import quic_rows
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import tunnel_rows
from tests.kernel.dataplane_fixture import HostUnderTest

ROWS = plain_rows() + too_big_rows() + tunnel_rows() + quic_rows()


def check_golden(host: HostUnderTest, rows: Sequence[Golden]) -> None:
    """Asserts that each frame gets the verdict and the output bytes of its row."""
    differences = []
    for golden in rows:
        verdict = host.run_golden(golden)
        if verdict.ending != golden.ending:
            differences.append(f"{golden.description}: {golden.ending}, BPF: {verdict.ending}")
        elif verdict.action != "drop" and verdict.frame != golden.output:
            differences.append(
                f"{golden.description}: {verdict.frame.hex()}, expected {golden.output.hex()}"
            )
    assert differences == []
