# SPDX-License-Identifier: BSD-2-Clause
"""Tests clients that use one source port to reach a listener both through DNAT and directly."""

import socket
from contextlib import ExitStack

import pytest

from pyxdp_gossip.popbox.namespaces import inside
from tests.box.hand_off.pop import Pop
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SECOND_PORT = 8000
RULE = f"""nft 'add table ip t; add chain ip t n {{ type nat hook prerouting priority dstnat; }}
    add rule ip t n tcp dport {SECOND_PORT} dnat to :80'"""
CLIENTS = 5


def serving_host(client):
    client.sendall(b"HEAD /small HTTP/1.1\r\nHost: vip\r\n\r\n")
    return int(client.recv(4096).split(b"X-Host: ")[1][:1])


def test_connection_with_a_rewritten_port_is_kept_and_handed_off(make_box):
    box = make_box(hosts=2)
    pop = Pop(box)
    pop.box.shell(2, RULE)
    with ExitStack() as stack:

        def open_from(source, port):
            with inside(box.client_namespace(1)):
                client = stack.enter_context(socket.socket())
            client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            client.settimeout(WAIT_TIMEOUT_S)
            client.bind(("", source))
            client.connect((box.vip, port))
            assert serving_host(client) == 2
            return client

        def open_with_clash(first_port, next_hop):
            ports = range(first_port, first_port + CLIENTS)
            box.set_next_hops([2])
            for source in ports:
                with open_from(source, SECOND_PORT) as translated:
                    translated.shutdown(socket.SHUT_WR)
                    assert translated.recv(1) == b""
            box.set_next_hops([next_hop])
            return [open_from(source, box.port) for source in ports]

        control, *older = open_with_clash(20000, 2)
        assert f":{control.getsockname()[1]} " not in pop.box.shell(2, "ss -Htn state established")
        box.set_next_hops([1])
        with pytest.raises(ConnectionResetError):
            serving_host(control)

        pop.start_agents()
        pop.wait_all_offer()
        newer = open_with_clash(20100, 2)
        pop.drain_to(1, [2])
        handed_off = open_with_clash(20200, 1)
        assert {serving_host(connection) for connection in older + newer + handed_off} == {2}
