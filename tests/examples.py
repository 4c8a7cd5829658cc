# SPDX-License-Identifier: BSD-2-Clause
"""Limits the number of examples per hypothesis test to the environment variable EXAMPLES."""

from __future__ import annotations

import os
from typing import Final

LIMIT_VARIABLE: Final = "EXAMPLES"  # `make test` sets this variable.
DEFAULT_EXAMPLES: Final = 100


def examples(wanted: int = DEFAULT_EXAMPLES) -> int:
    """Returns `wanted`, or the value of EXAMPLES if that is set and smaller."""
    return min(wanted, int(os.environ.get(LIMIT_VARIABLE, wanted)))


def load_profile() -> None:
    """Sets hypothesis's default number of examples, and disables time limits for busy machines.

    With EXAMPLES, every run draws the same examples, so a newcomer meets no failure that CI has
    missed. Otherwise each run draws new ones, also where the variable CI is set.
    """
    from hypothesis import HealthCheck, settings  # VM guests do not have hypothesis.

    slow = [HealthCheck.too_slow]
    usual = settings(
        settings.get_profile("default"),
        max_examples=examples(),
        deadline=None,
        suppress_health_check=slow,
        derandomize=LIMIT_VARIABLE in os.environ,
        print_blob=True,
    )
    settings.register_profile("tests", usual)
    settings.load_profile("tests")
