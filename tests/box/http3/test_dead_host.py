# SPDX-License-Identifier: BSD-2-Clause
"""Tests the HTTP/3 connections of a host that dies or is temporarily unreachable."""

from __future__ import annotations

import os
import time

import pytest

from pyxdp_gossip.popbox import names
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, crowd, start_servers, warm_up_quic
from tests.box.kept import MakeBox
from tests.box.pop import wait_udp_replicated

pytestmark = pytest.mark.slow

HOSTS = 3
DEAD = 3
OUTAGE_S = 5
OTHERS = [pytest.param(name, marks=pytest.mark.full) for name in ("haproxy", "envoy")]


@pytest.mark.parametrize("server", ["nginx", *OTHERS])
def test_servers_with_a_shared_key_reset_the_clients_of_a_dead_host(
    make_box: MakeBox, server: str
) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    key = box.folder / "quic_host.key"
    key.write_bytes(os.urandom(32))
    for host in box.host_ids:
        (box.host_folder(host) / "more.conf").write_text(f"quic_host_key {key};\n")
        (box.host_folder(host) / "more.cfg").write_text('global\n  cluster-secret "of all"\n')
    start_servers(box, servers.SERVERS[server])
    box.start_agents(settings=SETTINGS)
    warm_up_quic(box)
    with crowd(box, 90, interval_s=0.5, stall_s=12.0) as clients:
        ready = clients.wait_ready()
        assert ready.broken == 0
        wait_udp_replicated(box)
        box.kill_host(DEAD)
        box.set_next_hops([1, 2])
        result = clients.finish()
    assert result.reasons == {"stateless reset": ready.owners[str(DEAD)]}, result


def test_http3_clients_survive_a_host_outage_longer_than_the_grace_period(
    make_box: MakeBox,
) -> None:
    """Without a shared key, no other server can reset them, and the agents never reset QUIC."""
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box, servers.nginx)
    box.start_agents(settings=SETTINGS)
    warm_up_quic(box)
    port = ["ip", "link", "set", names.host_port(DEAD)]
    with crowd(box, 90, interval_s=0.5, stall_s=25.0) as clients:
        assert clients.wait_ready().owners[str(DEAD)] > 0
        wait_udp_replicated(box)
        box.run_in(box.router_namespace(), [*port, "down"])
        box.set_next_hops([1, 2])
        time.sleep(OUTAGE_S)
        box.run_in(box.router_namespace(), [*port, "up"])
        box.set_next_hops(box.host_ids)
        result = clients.finish()
    assert result.broken == 0, result
