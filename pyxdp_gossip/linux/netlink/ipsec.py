# SPDX-License-Identifier: BSD-2-Clause
"""Detects IPsec policies for incoming packets."""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import Final

from pyxdp_gossip.linux.netlink.messages import build_request, read
from pyxdp_gossip.linux.netlink.socket import NetlinkError, NetlinkSocket, NoFamilyError

NETLINK_XFRM, XFRM_MSG_GETSPDINFO, XFRMA_SPD_INFO = 6, 0x25, 1  # These are from linux/xfrm.h.
FLAGS: Final = struct.Struct("=I")


class IpsecPolicies:
    """Queries the policy database of the network namespace in which it was created."""

    def __init__(self) -> None:
        self._netlink: NetlinkSocket | None = None
        self._has_inbound = False
        with suppress(NoFamilyError):
            self._netlink = NetlinkSocket(NETLINK_XFRM)

    def has_inbound(self) -> bool:
        """Returns whether there is any. Without CAP_NET_ADMIN, it repeats its last result."""
        if self._netlink:
            with suppress(NetlinkError):
                reply = self._netlink.reply(build_request(XFRM_MSG_GETSPDINFO, 0, bytes(4), {}))
                self._has_inbound = any(read(reply, FLAGS)[1][XFRMA_SPD_INFO][:4])  # `incnt`
        return self._has_inbound

    def close(self) -> None:
        """Closes the netlink socket."""
        if self._netlink:
            self._netlink.close()
