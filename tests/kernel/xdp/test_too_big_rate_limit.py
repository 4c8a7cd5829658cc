# SPDX-License-Identifier: BSD-2-Clause
"""Tests the rate limit on ICMP errors about packets that are too big for their path."""

from __future__ import annotations

from typing import Final

from tests.golden.too_big import too_big_rows
from tests.kernel.dataplane_fixture import Pair, host_under_test

ROWS: Final = too_big_rows()
TOO_BIG_FRAMES: Final = [row.frame for row in ROWS if row.ending == "too_big_answered"]
# The token bucket holds this many errors.
BURST: Final = 5


def test_too_big_packets_above_the_rate_limit_are_dropped(pair: Pair) -> None:
    with host_under_test(
        pair[0], is_frozen=True, too_big_rate_pps=1, flood_burst_s=float(BURST)
    ) as limited:
        limited.set_flood()
        endings = [verdict.ending for verdict in limited.run_all(TOO_BIG_FRAMES)]
    assert endings[:BURST] == ["too_big_answered"] * BURST
    assert "too_big" in endings[-2:]
    assert endings.count("too_big_answered") < 2 * BURST < len(endings)


def test_floods_and_icmp_errors_have_separate_rate_limits(pair: Pair) -> None:
    rates = {"flood_rate_pps": 1, "flood_new_rate_pps": 1, "flood_burst_s": 0.0}
    strays = [row.frame for row in ROWS if row.ending == "too_big_answered"
              and "flood" not in row.description]  # fmt: skip
    with host_under_test(pair[0], is_frozen=True, **rates) as limited:
        limited.set_flood()
        endings = {verdict.ending for verdict in limited.run_all(strays)}
    assert endings == {"too_big_answered"}
