# SPDX-License-Identifier: BSD-2-Clause
"""Tests the feature report of a zero-copy driver, from its netdev flags and from a forced bind."""

from __future__ import annotations

import pytest

from pyxdp_gossip.capabilities.report import Features, features
from tests.kernel.xsk_link import NEAR, Pair


def probe_features(bind: bool) -> Features:
    return features(NEAR, bind=bind)


@pytest.mark.parametrize("bind", [False, True], ids=["netdev", "bind"])
def test_virtio_net_has_zero_copy_and_auto_explains_why_it_chooses_copy(
    pair: Pair, bind: bool
) -> None:
    found = pair.near.run(probe_features, bind)
    assert found.driver == "virtio_net"
    assert found["native-xdp"].state == found["multi-buffer"].state == "yes"
    assert found["af-xdp-zero-copy"].state == "yes"
    assert found["zero-copy-multi-buffer"].detail.startswith("one buffer")
    assert found["copy-multi-buffer"].state == "yes"
    assert ("succeeded" in found["af-xdp-zero-copy"].detail) == bind
    assert (found.auto, "virtio_net" in found.auto_because) == ("copy", True)
    assert "xdp" not in pair.near.ip(f"link show dev {NEAR}")
