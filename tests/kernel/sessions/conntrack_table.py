# SPDX-License-Identifier: BSD-2-Clause
"""Flushes the conntrack table of a namespace."""

from __future__ import annotations

import socket

from pyxdp_gossip.linux.netlink.conntrack import DESTROYED, NETLINK_NETFILTER
from pyxdp_gossip.linux.netlink.socket import HEADER, NLM_F_ACK, NLM_F_REQUEST, NetlinkSocket


def flush_conntrack() -> None:
    """Flushes the conntrack table, by IPCTNL_MSG_CT_DELETE without a tuple."""
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        flags = NLM_F_REQUEST | NLM_F_ACK
        netlink.request(HEADER.pack(20, DESTROYED, flags, 1, 0) + bytes([socket.AF_INET, 0, 0, 0]))
