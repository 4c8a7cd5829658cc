# SPDX-License-Identifier: BSD-2-Clause
"""Tests the verdicts, outputs and explanations of tunnel packets against the golden rows."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip._native import Forwarder, step_names
from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.formats import FLAVOURS, Flavour, flavoured_world, format_rows
from tests.golden.packets import Golden, ip, tcp, udp
from tests.golden.tunnel import RELAY_MARK, decapsulated, flooded, tunnel_rows, tunnelled
from tests.golden.world import PEER, State, golden_world, underlay
from tests.model.data_path import run
from tests.mutations import mutated
from tests.unit.forward.explanation_check import agrees
from tests.unit.forward.golden_forwarding import forwarded, rows_without_tunnel
from tests.unit.forward.golden_receiver import receiver_of_world, receiving_forwarder
from tests.unit.forward.tunnel_formats import name_of

MUTATIONS = 3000


def differences(forwarder: Forwarder, rows: Sequence[Golden]) -> list[str]:
    """Returns a line for each difference between a row and the forwarder or the explanation."""
    found = []
    results = forwarded(forwarder, [row.frame for row in rows])
    for row, (verdict, output) in zip(rows, results, strict=True):
        if verdict != row.ending or (VERDICTS[verdict] != "drop" and output != row.output):
            found.append(f"{row.description}: {row.ending}, C: {verdict} {output.hex()}")
        explanation = xg.explain(row.frame, forwarder)
        if not agrees(explanation, verdict, output):
            found.append(f"{row.description}: {verdict}, explained: {explanation}")
    return found


@pytest.mark.parametrize("flood", [True, False], ids=["flood", "no flood"])
def test_golden_tunnel_packets_are_decapsulated_and_explained(flood: bool) -> None:
    rows = [row for row in tunnel_rows() if row.flood == flood and row.agent_alive]
    assert rows
    assert differences(receiving_forwarder(flood=flood), rows) == []


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_golden_packets_are_explained_in_each_tunnel_format(flavour: Flavour) -> None:
    assert differences(receiving_forwarder(flavoured_world(flavour)), format_rows(flavour)) == []


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_mutated_tunnel_packets_get_the_verdict_of_the_model(flavour: Flavour) -> None:
    source = random.Random(name_of(flavour))
    originals = [row.frame for row in format_rows(flavour) if len(row.frame) < 400]
    frames = [mutated(source.choice(originals), source) for _ in range(MUTATIONS)]
    # The forwarder keeps no state about fragments.
    world = replace(flavoured_world(flavour), fragments=None)
    forwarder = receiving_forwarder(world)
    for frame, (verdict, output) in zip(frames, forwarded(forwarder, frames), strict=True):
        want, sent = run(world, frame)
        assert verdict == want, frame.hex()
        if VERDICTS[verdict] != "drop":
            assert output == sent, frame.hex()
        assert agrees(xg.explain(frame, forwarder), verdict, output), frame.hex()


def test_golden_packets_cover_all_steps_of_the_default_settings() -> None:
    forwarder, seen = receiving_forwarder(), set[str]()
    for frame in {row.frame for row in (*rows_without_tunnel(), *tunnel_rows())}:
        for knows in (None, True, False):
            seen.update(
                step.name for step in xg.explain(frame, forwarder, kernel_knows=knows).steps
            )
    assert set(step_names()) - seen == {
        "cookie_no_room", "flood_no_headers", "fragmented", "kernel_assumed",
        "no_headroom", "observes", "other_closed", "owner_empty_headers", "syn_for_program",
        # tests/unit/cli/test_hand_off_explained.py has the steps of the hand-off.
        "handed_here", "wanted", "exempt", "no_taker", "taker", "refused_off", "refused_draining",
        "refused_check", "refused_no_vip", "refused_no_listener", "refused_busy", "new_quic",
    }  # fmt: skip


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("how", ["sent", "relayed", "flooded"])
def test_tunnel_packet_with_a_local_socket_is_decapsulated(family: int, how: str) -> None:
    inner = ip(family) / tcp(State.ABSENT)
    frame = flooded(inner) if how == "flooded" else tunnelled(
        inner, mark=RELAY_MARK if how == "relayed" else 0
    )  # fmt: skip
    forwarder = receiving_forwarder()
    before_lookup = xg.explain(frame, forwarder)
    assert before_lookup.asks_kernel
    assert before_lookup.question == bytes(12) + decapsulated(inner)[12:]
    assert before_lookup.sender == underlay(PEER)
    found = xg.explain(frame, forwarder, kernel_knows=True)
    assert found.output == decapsulated(inner)
    assert found.ending == ("delivered_stray" if how == "sent" else "delivered_flood")
    unknown = xg.explain(frame, forwarder, kernel_knows=False)
    assert (unknown.ending, unknown.output) == (before_lookup.ending, before_lookup.output)
    assert not unknown.asks_kernel


def test_own_sessions_are_assumed_to_have_sockets_without_a_kernel() -> None:
    forwarder = receiving_forwarder(own_is_known=True)
    for state, verdict in ((State.OWN, "delivered_stray"), (State.OTHER, "misdirected_flooded")):
        frame = tunnelled(ip(6) / tcp(state))
        assert forwarder.forward([frame])[0][0] == verdict
        assert agrees(xg.explain(frame, forwarder), *forwarder.forward([frame])[0])
    frame = flooded(ip(4) / udp(State.OWN))
    assert xg.explain(frame, forwarder).ending == "delivered_flood"
    assert xg.explain(frame, forwarder, kernel_knows=False).ending == "flood_unknown"


def test_explanation_of_a_tunnel_packet_has_the_expected_text() -> None:
    frame = tunnelled(ip(4) / tcp(State.ABSENT, "S"), tos=1)
    text = str(xg.explain(frame, receiving_forwarder())).splitlines()
    assert text[0] == "tcp 203.0.113.9:50000 -> 198.51.100.1:443"
    assert "gue from 10.8.0.14" in text[1]
    assert text[-1].startswith("pass: delivered_syn. ")
    assert len(text) == 11


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_a_packet_to_another_host_is_no_tunnel_packet_here(flavour: Flavour) -> None:
    world = flavoured_world(flavour)
    frame = next(row.frame for row in format_rows(flavour) if row.ending == "delivered_syn")
    elsewhere = replace(world, address=next(iter(world.peers)))
    found = xg.explain(frame, receiving_forwarder(elsewhere))
    assert found.sender is None
    assert found.ending in ("passed_no_service", "passed_unparsed")


def test_tunnel_receiver_can_be_rebuilt_from_its_peers() -> None:
    receiver = receiver_of_world(golden_world())
    again = xg.TunnelReceiver.build(
        address=golden_world().address, flood_group=golden_world().flood_group,
        port=receiver.port, mac=receiver.mac, senders=receiver.peers(),
    )  # fmt: skip
    assert again == receiver
    for change in ({"port": 0}, {"mac": b""}):
        with pytest.raises(ValueError, match=r"port|MAC"):
            xg.TunnelReceiver.build(
                **{"address": underlay(PEER), "flood_group": None, "port": 1, "mac": bytes(6),
                   "senders": {}} | change  # type: ignore[arg-type]
            )  # fmt: skip
    with pytest.raises(ValueError, match="multiple of 64"):
        xg.Forwarder.build(
            3, {}, *(xg.SessionTable(family, 2, OWNERS) for family in (4, 6)), OWNERS, {},
            receiver=replace(receiver, senders=bytes(63)),
        )  # fmt: skip


OWNERS = xg.OwnerStates()
