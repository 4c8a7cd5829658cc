# SPDX-License-Identifier: BSD-2-Clause
"""Tests the HTTP/3 client's short ClientHello, which relies on a private member of aioquic."""

from unittest.mock import Mock

from pyxdp_gossip.popbox.http3.connection import Connection


def test_short_hello_takes_one_datagram():
    udp = Mock(getpeername=lambda: ("198.51.100.1", 443))
    Connection(udp, short_hello=True)
    assert udp.send.call_count == 1
