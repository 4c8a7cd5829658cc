# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parsing of the kernel's IPVS table."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from pyxdp_gossip.linux.netlink.unsupported_services import virtual_servers
from pyxdp_gossip.session import Protocol

TABLE = """\
IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
TCP  C6336401:0050 rr  persistent 36000 FFFFFFFF
  -> AC110002:0050      Masq    1      0          0
UDP  C6336401:01BB sh ops
TCP  [2001:0db8:0100:0000:0000:0000:0000:0001]:0050 wlc
  -> [fd08:0000:0000:0000:0000:0000:0000:0002]:0050      Tunnel  1      0          0
FWM  00000001 rr
"""


@pytest.mark.parametrize(
    ("vip", "port", "protocol", "found"),
    [
        ("198.51.100.1", 80, "tcp", True),
        ("198.51.100.1", 80, "udp", False),
        ("198.51.100.1", 443, "udp", True),
        ("198.51.100.2", 80, "tcp", False),
        ("2001:db8:100::1", 80, "tcp", True),
        ("172.17.0.2", 80, "tcp", False),
    ],
)
def test_a_service_of_ipvs_is_found(vip: str, port: int, protocol: Protocol, found: bool) -> None:
    assert ((protocol.upper(), ip_address(vip), port) in virtual_servers(TABLE)) is found


def test_a_kernel_without_ipvs_serves_nothing() -> None:
    assert virtual_servers("") == set()
