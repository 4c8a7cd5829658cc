# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a NAT rule for a moment, or for one client, does not end a service's hand-off."""

import socket

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.hand_off.pop import Pop
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PAGE_PORT = 8099
RULE = f"""nft 'add table ip page
    add chain ip page in {{ type nat hook prerouting priority dstnat; }}
    add rule ip page in ip saddr {names.client_address(2).ipv4} tcp dport 80 \
        dnat to {names.VIP4}:{PAGE_PORT}'"""


def test_hand_off_outlasts_redirected_clients(make_box):
    pop = Pop(box := make_box(hosts=2, clients=2))
    pop.start_agents()
    pop.wait_all_offer()
    box.set_next_hops([1])
    with inside(box.host_namespace(1)):
        page = socket.create_server((names.VIP4, PAGE_PORT))

    def visit():
        """Opens a redirected connection, and returns whether host 1 then offers the service."""
        with inside(box.client_namespace(2)):
            client = socket.create_connection((names.VIP4, 80), WAIT_TIMEOUT_S)
        with client, page.accept()[0]:
            client.send(b"?")
            address, port = client.getsockname()
            words = ("owner", f"{address}:{port}")
            wait_for(lambda: pop.box.command(1, *words).returncode == 0, "the claim")
            return pop.service(1)["offered"]

    with page:
        pop.box.shell(1, RULE)
        wait_for(lambda: not visit(), "a service behind NAT")
        pop.box.shell(1, "nft delete table ip page")
        pop.wait_all_offer()

        pop.box.shell(1, RULE)
        wait_for(lambda: not visit(), "a service behind NAT")
        assert set(pop.connect(20).served_by) == {"1"}
        pop.wait_all_offer()
        assert visit()
    box.stop_proxy(1)
    counts = pop.connect(20)
    assert counts.served_by == {"2": counts.opened}
