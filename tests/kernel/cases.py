# SPDX-License-Identifier: BSD-2-Clause
"""Marks the parameter sets that only `make test-full` runs.

CI can skip such a case because another case exercises the same code path.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import pytest

from tests.model.formats import FLAVOURS, Flavour


def full(*values: Any, name: str | None = None) -> Any:
    """Returns a parameter set that CI skips."""
    return pytest.param(*values, marks=pytest.mark.full, id=name)


FAMILIES: Final = ("IPv4", "IPv6")
IPV4_SUFFICES: Final = pytest.mark.parametrize("family", [4, full(6)], ids=FAMILIES)
IPV6_SUFFICES: Final = pytest.mark.parametrize("family", [full(4), 6], ids=FAMILIES)
"""Slow tests use one of these two marks in place of the `family` fixture.

CI then runs only the address family in the mark's name.
"""


def only(chosen: Iterable[Any], among: Iterable[Any]) -> list[Any]:
    """Returns all cases of `among`, marked so that CI runs only the `chosen` ones."""
    cases = list(among)
    assert set(chosen) <= set(cases)
    return [case if case in chosen else full(case) for case in cases]


GUE_IPV6, GENEVE_IPV4 = Flavour("gue", 6, checksum=True), Flavour("geneve", 4, vni=0x123456)
VXLAN_IPV6, IPIP_IPV4 = Flavour("vxlan", 6, checksum=True), Flavour("ipip", 4)
FORMATS: Final = only((GUE_IPV6, GENEVE_IPV4, VXLAN_IPV6, IPIP_IPV4), FLAVOURS)
"""The tunnel variants as test parameters, of which CI runs one per tunnel format.

Tests without this parameter use the default, GUE over IPv4.
"""
