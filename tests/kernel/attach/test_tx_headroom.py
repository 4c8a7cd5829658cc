# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program reserves headroom only where it must and may."""

import pytest

from pyxdp_gossip.afxdp import tx_headroom
from pyxdp_gossip.linux.bpf.libxdp import lib
from tests.kernel.dataplane_fixture import host_under_test


@pytest.fixture
def new_kernel(monkeypatch):
    monkeypatch.setattr(tx_headroom, "counts_metadata", lambda _: True)
    tx_headroom._kernel_obstacle.cache_clear()
    yield
    tx_headroom._kernel_obstacle.cache_clear()


@pytest.mark.parametrize("needed", [{}, {"veth": 32}], ids=["other driver", "listed driver"])
def test_program_loads_even_if_the_kernel_refuses_the_helper(pair, new_kernel, monkeypatch, needed):
    monkeypatch.setattr(tx_headroom, "NEEDED", needed)
    is_used = bool(needed) and lib.xg_probe_adjust_meta() == 0
    with host_under_test(pair[0]) as host:
        constant = host.plane.maps.by_name[".rodata.headroom"].lookup(bytes(4))
        assert constant == bytes([32 * is_used])
