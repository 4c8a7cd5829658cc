# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the operator's commands show HTTP/3 clients, in one POP whose next hops changed."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.processes import python_command
from tests.box.exporter import figures, start_export
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, PatientCrowd, crowd, start_servers
from tests.box.kept import POP_CACHE
from tests.box.lab import LabBox
from tests.waiting import wait_for
from tools.terminal import Terminal

pytestmark = pytest.mark.slow

HOSTS: Final = 3
CLIENTS: Final = 60
SERVICE: Final = f"udp {names.VIP4}:{servers.PORT}"
SHORT_HEADER: Final = b"\x40" + bytes(range(40))  # A QUIC packet with a short header.


@dataclass(frozen=True, slots=True)
class Pop:
    """A POP whose clients' packets arrive at other hosts than their owners."""

    box: LabBox
    clients: PatientCrowd

    def client_of(self, host: int) -> str:
        """Returns ADDRESS:PORT of one of the host's clients."""
        session = json.loads(self.box.output(host, "sessions", "--json"))["sessions"][0]
        return f"{session['client']}:{session['port']}"


@pytest.fixture(scope="module")
def pop() -> Iterator[Pop]:
    POP_CACHE.drop()
    with LabBox(hosts=HOSTS, proxy="none") as box:
        start_servers(box, servers.nginx)
        box.start_agents(settings={**SETTINGS, "gossip": {"idle_timeout_s": 5}})
        with crowd(box, CLIENTS, interval_s=0.2, stall_s=4.0) as clients:
            assert clients.wait_ready().broken == 0
            stats = box.agent_stats
            wait_for(
                lambda: all(stats(host)["table"]["v4"] == CLIENTS for host in box.host_ids),
                "all sessions at all hosts",
            )
            box.set_next_hops([2, 3, 1])
            wait_for(
                lambda: all(stats(host)["dataplane"]["stray_forwarded"] for host in box.host_ids),
                "strays at all hosts",
            )
            yield Pop(box, clients)


def test_status_counts_http3_sessions_and_strays(pop: Pop) -> None:
    status = json.loads(pop.box.output(1, "status", "--json"))
    assert 0 < status["clients_udp"] <= status["sessions"]
    [row] = [service for service in status["services"] if service["service"] == SERVICE]
    assert row["strays"] > 0
    assert SERVICE in pop.box.output(1, "status")


def test_sessions_and_owner_commands_show_http3_clients(pop: Pop) -> None:
    client = pop.client_of(1)
    assert f"{client} -> {SERVICE}" in pop.box.output(1, "sessions", "--service", SERVICE)
    assert pop.box.output(2, "owner", client).startswith(
        f"{client} -> {SERVICE}: host 1, confirmed"
    )


def test_history_names_the_host_that_receives_http3_strays(pop: Pop) -> None:
    client = pop.client_of(1)
    output = wait_for(
        lambda: "next hops changed" in (text := pop.box.output(3, "history", client)) and text,
        "the change",
    )
    assert output.startswith(f"{client} -> {SERVICE}\n")
    assert "packets to the owner, host 1" in output
    assert "last forwarded its packets to host 1" in output


def explained(pop: Pop, client: str) -> dict[str, Any]:
    """Returns the result of `explain` on host 2 for a short-header packet of the client."""
    address, _, port = client.partition(":")
    ends = IP(src=address, dst=names.VIP4) / UDP(sport=int(port), dport=servers.PORT)
    frame = bytes(Ether(dst=names.host_address(2).mac) / ends / SHORT_HEADER)
    found: dict[str, Any] = json.loads(pop.box.output(2, "explain", "--json", frame.hex()))
    return found


def test_explain_forwards_known_http3_sessions_and_floods_unknown_ones(pop: Pop) -> None:
    known = explained(pop, pop.client_of(1))
    assert (known["ending"], known["owner"]) == ("stray_forwarded", 1)
    unknown = explained(pop, "203.0.113.11:9")
    assert (unknown["ending"], unknown["owner"]) == ("miss_flooded", None)


def test_doctor_finds_the_http3_server(pop: Pop) -> None:
    assert f"ok       listener: {SERVICE} has a listener" in pop.box.output(1, "doctor")


def test_top_shows_http3_strays(pop: Pop) -> None:
    argv = python_command("pyxdp_gossip", "top", "--config", str(pop.box.agent(1).config))
    with Terminal([*in_namespace(pop.box.host_namespace(1)), *argv]) as terminal:
        terminal.wait_for(lambda lines: any(SERVICE in line for line in lines), "the service")
        terminal.type("q")
        assert terminal.wait_end() == 0


def test_metrics_count_http3_clients_strays_and_kept_connections(pop: Pop) -> None:
    start_export(pop.box)
    found = wait_for(lambda: figures(pop.box), "figures")
    assert found["pyxdp_gossip_clients_udp"] > 0
    assert found[f'pyxdp_gossip_service_strays_total{{service="{SERVICE}"}}'] > 0
    assert pop.clients.finish().broken == 0
    kept = f'pyxdp_gossip_connections_kept_total{{service="{SERVICE}"}}'
    wait_for(lambda: figures(pop.box)[kept] > 0, "sessions that ended, since they are idle")
