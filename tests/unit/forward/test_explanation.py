# SPDX-License-Identifier: BSD-2-Clause
"""Tests that explanations match the forwarder, that their steps fit the verdict, and their text."""

from __future__ import annotations

import re
from dataclasses import FrozenInstanceError
from ipaddress import IPv4Address

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip import _native
from pyxdp_gossip.forward.explanation import WORDINGS
from pyxdp_gossip.forward.stats import SENTENCES
from tests.golden.observed import ALL_SLOTS, observed_rows
from tests.golden.odd import error, quoted
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import CLIENTS, ENTRIES, OWN_HOST, PORT, VIPS, State
from tests.model.data_path import UNOWNED
from tests.unit.forward.explanation_check import LEADS_TO, agrees
from tests.unit.forward.golden_forwarding import golden_forwarder, rows_without_tunnel
from tools.paths import ROOT

ROWS = [row for row in rows_without_tunnel() if row.flood and row.agent_alive]
FORWARDER = golden_forwarder()
SESSION = xg.Session.tcp("203.0.113.9:50000", "198.51.100.1:443")


@pytest.mark.parametrize("flood", [True, False], ids=["flood", "no flood"])
def test_every_plain_golden_packet_is_explained_as_it_is_forwarded(flood: bool) -> None:
    rows = [row for row in rows_without_tunnel() if row.flood == flood and row.agent_alive]
    forwarder = golden_forwarder(flood=flood)
    wrong = [
        row.description
        for row in rows
        if not agrees(xg.explain(row.frame, forwarder), row.ending, row.output)
    ]
    assert wrong == []
    assert {row.ending for row in rows} >= {"miss_flooded" if flood else "miss_no_flood"}


def test_observed_golden_packets_are_explained_as_passed() -> None:
    forwarder = golden_forwarder(observed=ALL_SLOTS)
    rows = [row for row in observed_rows() if row.flood and row.agent_alive]
    found = {row.description: xg.explain(row.frame, forwarder) for row in rows}
    wrong = [row for row in rows if not agrees(found[row.description], row.ending, row.output)]
    assert wrong == []
    assert {explanation.action for explanation in found.values()} == {"pass"}


def test_explain_changes_no_counters() -> None:
    forwarder = golden_forwarder()
    for row in ROWS:
        xg.explain(row.frame, forwarder)
    assert set(forwarder.counters().values()) == {0}


def segment(family: int, state: State, flags: str = "A") -> bytes:
    """Returns a TCP frame of a session that has this state in the table."""
    return bytes(ethernet() / ip(family) / tcp(state, flags))


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("state", State, ids=lambda state: state.name)
def test_session_flags_and_owner_are_those_of_the_packet(family: int, state: State) -> None:
    found = xg.explain(segment(family, state, "PA"), FORWARDER)
    assert found.session == xg.Session(
        CLIENTS[family], state.client_port, VIPS[family], PORT, "tcp"
    )
    assert found.tcp_flags == "PA"
    entry = ENTRIES.get(state)
    hidden = entry is None or entry.owner == UNOWNED or state is State.DEAD
    assert found.owner == (None if hidden or entry is None else entry.owner)


KNOWN = {
    State.ABSENT: "passed_known",
    State.OWN: "passed_own",
    State.OTHER: "passed_stale_entry",
    State.NO_TEMPLATE: "passed_stale_entry",
    State.DEAD: "passed_known",
}


@pytest.mark.parametrize(("state", "ending"), KNOWN.items(), ids=lambda value: str(value))
def test_packet_with_a_local_socket_is_passed_unchanged(state: State, ending: str) -> None:
    frame = segment(4, state)
    assert xg.explain(frame, FORWARDER).asks_kernel
    found = xg.explain(frame, FORWARDER, kernel_knows=True)
    assert (found.ending, found.output, found.action) == (ending, frame, "pass")
    assert found.steps[-1].name == "kernel_knows"
    assert not found.asks_kernel


@pytest.mark.parametrize("state", State, ids=lambda state: state.name)
def test_missing_socket_gives_the_same_result_as_no_socket_lookup(state: State) -> None:
    frame = segment(4, state)
    with_lookup, without_lookup = (
        xg.explain(frame, FORWARDER, kernel_knows=knows) for knows in (False, None)
    )
    assert (with_lookup.ending, with_lookup.output) == (
        without_lookup.ending,
        without_lookup.output,
    )
    assert not with_lookup.asks_kernel
    assert without_lookup.asks_kernel == any(
        step.name == "kernel_unknown" for step in with_lookup.steps
    )


@pytest.mark.parametrize(
    ("knows", "ending", "step"),
    [
        (None, "passed_own", "kernel_assumed"),
        (True, "passed_own", "kernel_knows"),
        (False, "miss_no_flood", "kernel_unknown"),
    ],
)
def test_socket_lookup_overrides_the_assumption_about_own_sessions(
    knows: bool | None, ending: str, step: str
) -> None:
    frame = segment(4, State.OWN)
    forwarder = own_is_known_forwarder()
    found = xg.explain(frame, forwarder, kernel_knows=knows)
    assert found.ending == ending
    assert step in [taken.name for taken in found.steps]
    assert not found.asks_kernel
    assert forwarder.forward([frame]) == [("passed_own", frame)]


def own_is_known_forwarder() -> xg.Forwarder:
    """Returns a forwarder with one local session, whose socket is assumed to exist."""
    owners = xg.OwnerStates()
    table4, table6 = (xg.SessionTable(family, 64, owners) for family in (4, 6))
    services = {0: SESSION.service}
    owners.activate(OWN_HOST)
    own = xg.Session.tcp(f"203.0.113.9:{State.OWN.client_port}", "198.51.100.1:443")
    table4.put(xg.session_key(own, services), OWN_HOST)
    return xg.Forwarder.build(OWN_HOST, services, table4, table6, owners, {}, own_is_known=True)


@pytest.mark.parametrize("flags", ["S", "SEC"])
def test_syn_needs_no_socket_lookup(flags: str) -> None:
    for state in State:
        assert not xg.explain(segment(4, state, flags), FORWARDER).asks_kernel


def test_explanation_of_a_stray_has_a_line_for_each_step() -> None:
    found = xg.explain(segment(4, State.OTHER), FORWARDER)
    assert [(step.name, re.findall(r"\d+", step.answer)) for step in found.steps] == [
        ("parsed", ["6", "40"]), ("service", ["0"]), ("segment", []), ("other", ["4"]),
        ("kernel_not_asked", []), ("owner_headers", ["0"]), ("fits", ["84", "1600"]),
    ]  # fmt: skip
    assert str(found).splitlines() == [
        "tcp 203.0.113.9:50003 -> 198.51.100.1:443",
        "  Can the frame be parsed? Yes: IP protocol 6, 40 bytes. "
        "Its addresses and ports identify the session.",
        *(f"  {step.question} {step.answer} {step.reason}" for step in found.steps[1:]),
        f"tx: stray_forwarded. {SENTENCES['stray_forwarded']}",
    ]


def step_comments() -> dict[str, str]:
    """Returns the comment on each step in steps.h, in the header's order."""
    header = (ROOT / "csrc" / "forward" / "steps.h").read_text()
    return dict(re.findall(r"^\tX\((\w+)\)\s*/\* (.*?) \*/", header, re.M | re.S))


def test_steps_in_the_header_match_their_wordings() -> None:
    comments = step_comments()
    assert list(comments) == list(_native.step_names())
    assert set(comments) == set(WORDINGS)
    for name, wording in WORDINGS.items():
        for field in re.findall(r"\{(\w+)\}", wording.answer):
            assert f"{field}:" in comments[name], f"{name}: {field} has no meaning in the header"
        assert wording.question.endswith("?")
        assert wording.answer.endswith(".")
        assert wording.reason.endswith(".")


def test_final_steps_match_those_marked_in_the_header() -> None:
    final = {name for name, comment in step_comments().items() if comment.endswith("final step")}
    assert final == set(LEADS_TO) - {
        "absent", "own", "owner_no_headers", "kernel_not_asked", "kernel_unknown",
        "id_here", "id_no_way", "id_nobody",
    }  # fmt: skip


@pytest.mark.parametrize("family", [4, 6])
def test_an_icmp_error_is_explained_by_the_session_that_it_quotes(family: int) -> None:
    frame = error(family, quoted(family, State.OTHER))
    found = xg.explain(frame, FORWARDER)
    assert found.session == xg.Session(
        CLIENTS[family], State.OTHER.client_port, VIPS[family], PORT, "tcp"
    )
    assert (found.ending, found.owner, found.tcp_flags) == ("icmp_forwarded", 4, "")
    assert found.asks_kernel
    known = xg.explain(frame, FORWARDER, kernel_knows=True)
    assert (known.ending, known.output) == ("passed_icmp_own", frame)


def test_a_packet_of_port_0_has_no_session() -> None:
    frame = bytearray(segment(4, State.ABSENT))
    frame[34:36] = bytes(2)
    found = xg.explain(bytes(frame), FORWARDER)
    assert (found.session, found.ending) == (None, "miss_flooded")


def test_explanation_is_frozen() -> None:
    found = xg.explain(segment(4, State.OWN), FORWARDER)
    with pytest.raises(FrozenInstanceError):
        found.ending = "passed_own"  # type: ignore[misc]


# ---- Forwarder.build, session_key ----


def headers(mark: int = 0) -> xg.HeaderTemplate:
    return xg.HeaderTemplate.build(
        source=IPv4Address("10.8.0.13"), destination=IPv4Address("10.8.0.14"),
        source_mac=bytes(6), destination_mac=bytes(6), tunnel_port=6080, cookie=bytes(8),
        mtu=1500, mark=mark,
    )  # fmt: skip


def small_forwarder(
    *,
    host: int = OWN_HOST,
    slot: int = 7,
    peer: int = 4,
    flood: xg.HeaderTemplate | None = None,
) -> xg.Forwarder:
    """Returns a forwarder with one service, and one session that host 4 owns."""
    owners = xg.OwnerStates()
    table4, table6 = (xg.SessionTable(family, 64, owners) for family in (4, 6))
    services = {slot: SESSION.service}
    owners.activate(4)
    table4.put(xg.session_key(SESSION, services), 4)
    return xg.Forwarder.build(
        host, services, table4, table6, owners, {peer: headers()}, flood=flood
    )


def test_a_forwarder_of_python_objects_forwards_by_its_tables() -> None:
    forwarder = small_forwarder()
    frame = segment(4, State.ABSENT)
    found = forwarder.explain(frame)
    assert (found.ending, found.owner, found.session) == ("stray_forwarded", 4, SESSION)
    assert forwarder.forward([frame]) == [(found.ending, found.output)]
    miss = segment(4, State.OTHER)
    assert forwarder.forward([miss])[0][0] == "miss_no_flood"
    assert forwarder.counters()["stray_forwarded"] == 1


def test_misses_go_to_the_flood_template() -> None:
    header = headers(mark=0x80)
    forwarder = small_forwarder(flood=header)
    miss = segment(4, State.OTHER)
    assert forwarder.forward([miss]) == [("miss_flooded", header.apply(miss))]


@pytest.mark.parametrize(
    "changes",
    [{"host": -1}, {"host": 65001}, {"slot": 65535}, {"peer": -1}, {"peer": 65001}],
    ids=str,
)
def test_forwarder_build_refuses_values_out_of_range(changes: dict[str, int]) -> None:
    with pytest.raises(ValueError, match="expected 0"):
        small_forwarder(**changes)  # type: ignore[arg-type]


def test_session_key_contains_the_slot_of_its_service() -> None:
    services = {5: SESSION.service, 9: xg.Service(VIPS[6], PORT, "udp")}
    client = CLIENTS[4].packed
    assert xg.session_key(SESSION, services) == _native.pack_key4(client, 50000, 5)
    six = xg.Session.udp("[2001:db8:c::9]:1", "[2001:db8:100::1]:443")
    assert xg.session_key(six, services) == _native.pack_key6(CLIENTS[6].packed, 1, 9)
    with pytest.raises(KeyError, match="not among"):
        xg.session_key(xg.Session.tcp("203.0.113.9:1", "198.51.100.1:80"), services)
