# SPDX-License-Identifier: BSD-2-Clause
"""Tests QUIC routing by connection id while the next hops and the client's address change."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from pyxdp_gossip import Config
from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.processes import python_command
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.quic_client import NoReplyError, QuicClient, dialer
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PORT = 4433
HOSTS = 3
REPLY_TIMEOUT_S = 3.0  # This is many times aioquic's first probe timeouts.
VIPS = {4: names.VIP4, 6: names.VIP6}


def settings(folder: Path, *, sealed: bool, quic: bool = True) -> dict[str, Any]:
    """Returns settings with a QUIC service for each family, routed by connection id only.

    The ids have 9 octets in plain text, or 17 octets if `sealed` selects encryption.
    """
    layout: dict[str, Any] = {"config_id": 2}
    if sealed:
        key = folder / "quic.key"
        key.write_text("8f95f09245765f80256934e50c66207f\n")
        key.chmod(0o600)
        layout |= {"nonce_length": 14, "key_file": str(key)}
    return {
        "table": {"sessions_v4": 4096, "sessions_v6": 4096},
        "service": [
            {"vip": vip, "port": PORT, "protocol": "udp", "quic": quic, "sessions": "none"}
            for vip in VIPS.values()
        ],
        "quic": [layout],
    }


def dial(box: Box, vip: str) -> QuicClient:
    return QuicClient(dialer(box.client_namespace(1), vip, PORT))


def start_servers(box: Box) -> None:
    """Starts a server for each host and VIP, which issues the ids of its host's configuration."""
    waiting = []
    for host in box.host_ids:
        for family, vip in VIPS.items():
            ready = box.host_folder(host) / f"quic{family}.ready"
            argv = [sys.executable, "-m", "tests.box.quic_server"]
            argv += [str(box.agent(host).config), vip, str(PORT), str(ready)]
            waiting.append((box.start_on_host(host, f"quic{family}", argv), ready))
    for process, ready in waiting:
        process.wait_until(ready.exists, "listening")


@pytest.fixture
def make_pop(make_box: MakeBox, tmp_path: Path) -> Iterator[Callable[..., RunningPop]]:
    """Yields a factory for a POP of three hosts, each with an agent and QUIC servers."""
    made: list[RunningPop] = []

    def make(**options: bool) -> RunningPop:
        box = make_box(hosts=HOSTS, proxy="none")
        made.append(RunningPop(box, AGENTS, settings(tmp_path, **options)))
        start_servers(box)
        return made[0]

    yield make
    for pop in made:
        pop.close()


@pytest.mark.parametrize(
    "sealed", [pytest.param(False, marks=pytest.mark.full), True], ids=["plain", "sealed"]
)
def test_quic_connection_survives_ecmp_and_client_address_changes(
    make_pop: Callable[..., RunningPop], sealed: bool
) -> None:
    pop = make_pop(sealed=sealed)
    box = pop.box
    for family, vip in VIPS.items():
        box.set_next_hops([1])
        with closing(dial(box, vip)) as client:
            client.connect()
            assert client.ask() == 1
            before = pop.count(2, "quic_forwarded"), pop.count(3, "quic_forwarded")
            box.set_next_hops([2])  # The client keeps its address, and arrives at another host.
            assert [client.ask() for _ in range(5)] == [1] * 5
            assert pop.count(2, "quic_forwarded") > before[0]
            box.set_next_hops([3])
            client.rebind()  # The client gets another address, as after a NAT timeout.
            assert [client.ask() for _ in range(5)] == [1] * 5
            assert pop.count(3, "quic_forwarded") > before[1]
            client.quic.change_connection_id()  # The client migrates deliberately.
            client.rebind()
            box.set_next_hops([2])
            assert [client.ask() for _ in range(5)] == [1] * 5
            with closing(dial(box, vip)) as another:
                another.connect()  # A new connection stays on the host where it arrives.
                assert another.ask() == 2, family
    assert pop.count(1, "delivered_udp") > 0
    assert pop.count(1, "quic_forwarded") == 0


@pytest.mark.full
def test_quic_handshake_survives_an_ecmp_change(make_pop: Callable[..., RunningPop]) -> None:
    pop = make_pop(sealed=True)
    pop.box.set_next_hops([1])
    with closing(dial(pop.box, names.VIP4)) as client:
        client.receive(wait_for(client.read, "the server's Initial, with its connection id"))
        pop.box.set_next_hops([2])
        client.connect()
        assert client.ask() == 1
    assert pop.count(2, "quic_forwarded") > 0
    assert pop.count(2, "passed_udp_new") == 0  # The client's Initial packets were forwarded too.


@pytest.mark.full
def test_quic_connection_breaks_without_the_quic_setting(
    make_pop: Callable[..., RunningPop],
) -> None:
    pop = make_pop(sealed=False, quic=False)
    box = pop.box
    box.set_next_hops([1])
    with closing(dial(box, names.VIP4)) as client:
        client.connect()
        assert client.ask() == 1
        box.set_next_hops([2])
        client.rebind()
        with pytest.raises(NoReplyError):
            client.ask(REPLY_TIMEOUT_S)
        assert pop.count(2, "passed_udp_new") > 0
        assert pop.count_all("quic_forwarded") == 0
        # The connection recovers on its owner, so only the route was at fault.
        box.set_next_hops([1])
        assert client.ask() == 1


@pytest.mark.full
def test_explain_gives_the_same_result_for_a_dumped_state_and_live_tables(
    make_pop: Callable[..., RunningPop], tmp_path: Path
) -> None:
    box = make_pop(sealed=True).box
    config = str(box.agent(1).config)
    (layout,) = Config.load(config).quic
    datagram = b"\x41" + layout.encode(2, bytes(layout.nonce_length)) + bytes(40)
    packet = IP(src="203.0.113.77", dst=VIPS[4]) / UDP(sport=50000, dport=PORT) / datagram
    frame = bytes(Ether(dst=names.host_address(1).mac) / packet).hex()

    def run(*words: str) -> str:
        return box.run_in(box.host_namespace(1), python_command("pyxdp_gossip", *words))

    state = tmp_path / "state.json"
    state.write_text(run("dump", "--config", config))
    results = [
        json.loads(run("explain", "--json", frame, *by))
        for by in (("--config", config), ("--state", str(state)))
    ]
    assert results[0]["by"] == "the live tables of host 1"
    assert [result["ending"] for result in results] == ["quic_forwarded"] * 2
    assert results[0]["output"] == results[1]["output"]
