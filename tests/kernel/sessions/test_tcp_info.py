# SPDX-License-Identifier: BSD-2-Clause
"""Tests reading a socket's TCP progress by its addresses, also behind a dual-stack listener."""

from __future__ import annotations

import socket
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address

import pytest

from pyxdp_gossip.linux.netlink.tcp_info import tcp_info
from pyxdp_gossip.session import Service
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

RULE = "type filter hook input priority 0; tcp sport 80 drop;"
LOSSES = f"table inet lost {{ chain only {{ {RULE} }}; }}"


def listen(space: Namespace) -> socket.socket:
    return space.run(
        lambda: socket.create_server(("", 80), family=socket.AF_INET6, dualstack_ipv6=True)
    )


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_socket_shows_its_progress_and_its_timeouts(
    netns: Callable[[str], Namespace], address: str
) -> None:
    space, service = netns("a"), Service(ip_address(address), 80, "tcp")
    with (
        listen(space) as listener,
        space.run(socket.create_connection, (address, 80)) as client,
        listener.accept()[0] as served,
    ):
        read = partial(space.run, tcp_info, service, service.vip, client.getsockname()[1])
        served.sendall(bytes(1000))
        wait_for(lambda: read().bytes_acked == 1000, "the acknowledgement")
        before = read()
        assert before.timeouts == 0
        space.exec(f"nft {LOSSES}")
        served.sendall(b"lost")
        wait_for(lambda: read().timeouts >= 2, "the second timeout")
        assert read()[1:] == (1000, before.segments_in)
        client.sendall(b"still here")
        wait_for(lambda: read().segments_in > before.segments_in, "the client's segment")
        assert read().bytes_acked == 1000


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_session_without_an_open_socket_has_no_info(
    netns: Callable[[str], Namespace], address: str
) -> None:
    space, service = netns("a"), Service(ip_address(address), 80, "tcp")
    read = partial(space.run, tcp_info, service, service.vip)
    assert read(1) is None
    with listen(space) as listener:
        assert read(1) is None
        with space.run(socket.create_connection, (address, 80)) as client:
            port = client.getsockname()[1]
            with listener.accept()[0]:
                assert read(port) is not None
            assert client.recv(1) == b""
        wait_for(lambda: space.exec("ss -Htn state time-wait"), "TIME_WAIT")
        assert read(port) is None
