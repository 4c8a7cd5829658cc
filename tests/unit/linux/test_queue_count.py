# SPDX-License-Identifier: BSD-2-Clause
"""Tests how the RX queues in use are counted, with the replies of a described driver."""

from __future__ import annotations

import struct

import pytest

from pyxdp_gossip.linux.netlink import ethtool, interfaces, messages


def test_driver_without_channels_has_as_many_queues_as_rx_rings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """sfc allocates 64 queues in efx_pci_probe(), and has no `ethtool -l`."""
    replies = {0x2D: struct.pack("=IIQ176x", 0x2D, 0, 8)}  # ETHTOOL_GRXRINGS
    monkeypatch.setattr(ethtool, "_ethtool", lambda _name, command, _size: replies.get(command))
    values = {
        messages.IFLA_IFNAME: messages.text("eth0"),
        messages.IFLA_NUM_RX_QUEUES: messages.u32(64),
    }
    reply = memoryview(messages.build_request(16, 0, messages.LINK.pack(0, 0, 2, 0, 0), values))
    assert interfaces._as_link(reply).rx_queues == 8
    replies.clear()
    assert interfaces._as_link(reply).rx_queues == 64
