# SPDX-License-Identifier: BSD-2-Clause
"""Defines marks that run a test for both IPv4 and IPv6.

CI runs only the address family in the mark's name.
"""

from __future__ import annotations

import pytest


def _first(family: int) -> pytest.MarkDecorator:
    both = [family, pytest.param(10 - family, marks=pytest.mark.full)]
    return pytest.mark.parametrize("family", both, ids=[f"IPv{family}", f"IPv{10 - family}"])


ipv4_first = _first(4)
ipv6_first = _first(6)
