# SPDX-License-Identifier: BSD-2-Clause
"""Tests `pyxdp-gossip assess` on hosts without agents against the clients' own counts."""

from __future__ import annotations

import json
import time
from ipaddress import ip_address
from signal import SIGHUP, SIGINT
from typing import Any

import pytest

from pyxdp_gossip.addresses import format_endpoint
from pyxdp_gossip.cli.assess.command import QUIC_IDLE_NS
from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.processes import Process, python_command
from pyxdp_gossip.units import NS_PER_S
from tests.box.host_state import has_assess_filter
from tests.box.http3 import servers
from tests.box.http3.pop import crowd, start_servers
from tests.box.kept import MakeBox

pytestmark = pytest.mark.slow


def start_assess(box: Box, host: int, *options: str, service: str = "") -> Process:
    service = service or format_endpoint(ip_address(box.vip), box.port)
    argv = python_command("pyxdp_gossip", "assess", "--interface", "eth0", service, *options)
    return box.start_on_host(host, "assess", argv)


def results(box: Box, watching: dict[int, Process]) -> list[dict[str, Any]]:
    found = []
    for host, process in watching.items():
        assert process.stop(SIGINT) == 0
        found.append(json.loads((box.host_folder(host) / "assess.log").read_text()))
    return found


@pytest.mark.parametrize(
    ("seed", "ipv6"),
    [
        (1, False),
        *(
            pytest.param(seed, ipv6, marks=pytest.mark.full)
            for seed in range(5)
            for ipv6 in (False, True)
            if (seed, ipv6) != (1, False)
        ),
    ],
)
def test_assess_counts_broken_tcp_connections(make_box: MakeBox, seed: int, ipv6: bool) -> None:
    box = make_box(hosts=3, ipv6=ipv6)
    watching = {host: start_assess(box, host, "--json") for host in box.host_ids}
    for host, process in watching.items():
        process.wait_until(lambda host=host: has_assess_filter(box, host), "a filter")
    with Crowd(box, connections=90, seed=seed) as crowd:
        crowd.wait_ready()
        time.sleep(3)  # A burst counts as a change only beside seconds that show the background.
        box.set_next_hops([1 + seed % 3, 1 + (seed + 1) % 3])
        broken = crowd.finish().broken
    found = results(box, watching)
    assert broken > 15
    assert sum(result["connections"] + result["others"] for result in found) == broken
    assert sum(len(result["changes"]) for result in found) >= 1
    assert not any(has_assess_filter(box, host) for host in box.host_ids)


def test_assess_prints_its_result_when_its_terminal_hangs_up(make_box: MakeBox) -> None:
    process = start_assess(box := make_box(hosts=1), 1, "--json")
    process.wait_until(lambda: has_assess_filter(box, 1), "a filter")
    assert process.stop(SIGHUP) == 0
    assert json.loads(process.log_tail())["total"] == 0


def test_assess_counts_broken_http3_connections(make_box: MakeBox) -> None:
    box = make_box(hosts=3, proxy="none")
    start_servers(box, servers.nginx)
    service = f"udp {names.VIP4}:{servers.PORT}"
    with crowd(box, 60, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        watching = {
            host: start_assess(box, host, "--json", service=service) for host in box.host_ids
        }
        for host, process in watching.items():
            process.wait_until(
                lambda host=host: has_assess_filter(box, host, "ingress"), "a filter"
            )
        time.sleep(QUIC_IDLE_NS / NS_PER_S + 1)
        box.set_next_hops([2, 3, 1])
        broken = clients.finish().broken
    found = results(box, watching)
    assert broken > 20
    assert sum(result["connections"] for result in found) == broken
    assert [len(result["changes"]) for result in found] == [1, 1, 1]
    assert not any(has_assess_filter(box, host, "ingress") for host in box.host_ids)
