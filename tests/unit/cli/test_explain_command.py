# SPDX-License-Identifier: BSD-2-Clause
"""Tests `pyxdp-gossip explain` with state files: its text, its JSON and its one-line errors."""

from __future__ import annotations

import io
import json
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip._native import UNOWNED
from pyxdp_gossip.cli.replay.session_file import read_sessions
from pyxdp_gossip.cli.replay.state_file import load_state
from pyxdp_gossip.cli.replay.text_input import FRAME_MAX, frames_of
from pyxdp_gossip.errors import ConfigError
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.tunnel import decapsulated, tunnelled
from tests.golden.world import PEER, State
from tests.pages import code_blocks
from tests.unit.cli.golden_files import (
    MISS6,
    STRAY,
    Commands,
    commands,
    golden_sessions,
    session_rows,
    tables,
    write_capture,
    write_state,
)
from tools.paths import ROOT

__all__ = ["commands"]  # a fixture

OWN = bytes(ethernet() / ip(4) / tcp(State.OWN))


@pytest.fixture
def state(tmp_path: Path) -> Path:
    return write_state(tmp_path)


def test_explain_describes_a_hex_packet_in_words(commands: Commands, state: Path) -> None:
    output = commands.done("explain", STRAY.hex(), "--state", state).splitlines()
    assert output[0].startswith(f"Based on {state},")
    assert output[1] == "tcp 203.0.113.9:50003 -> 198.51.100.1:443"
    assert output[-1].startswith("tx: stray_forwarded. ")


@pytest.mark.parametrize(
    ("flags", "ending", "step"),
    [((), "passed_own", "kernel_assumed"), (("--no-sockets",), "miss_flooded", "flood_headers")],
)
def test_json_has_each_step(
    flags: tuple[str, ...], ending: str, step: str, commands: Commands, state: Path
) -> None:
    found = json.loads(commands.done("explain", OWN.hex(" "), "--state", state, "--json", *flags))
    assert (found["ending"], found["owner"], found["tcp_flags"]) == (ending, 3, "A")
    assert step in [taken["name"] for taken in found["steps"]]
    assert bytes.fromhex(found["output"]).endswith(OWN[14:])


def test_explain_reads_a_frame_from_a_capture(
    commands: Commands, state: Path, tmp_path: Path
) -> None:
    frames = [STRAY] * 100 + [MISS6, STRAY[:40]]
    capture = write_capture(tmp_path / "in.pcapng", frames, wire_len=len(MISS6))
    by = ["--state", state, "--pcap", capture, "--number"]
    assert "tx: miss_flooded" in commands.done("explain", *by, 101)
    cut = commands.done("explain", *by, 102)
    assert f"40 of the frame's {len(MISS6)} bytes" in cut
    assert "pass: passed_unparsed" in cut
    output = commands.refused("explain", *by, 103)
    assert "only 102 frames" in output


def test_damaged_capture_is_explained_up_to_the_damage(
    commands: Commands, state: Path, tmp_path: Path
) -> None:
    capture = write_capture(tmp_path / "in.pcap", [STRAY, MISS6])
    capture.write_bytes(capture.read_bytes()[:-5])
    by = ["--state", state, "--pcap", capture, "--number"]
    assert "stray_forwarded" in commands.done("explain", *by, 1)
    assert "1 frames before a damaged part (truncated" in commands.refused("explain", *by, 2)


def tcpdump(frame: bytes) -> str:
    """Formats the frame as `tcpdump -xx` does."""
    lines = ["12:00:00.000000 IP 203.0.113.9.50003 > 198.51.100.1.443: Flags [.]"][1:]
    for at in range(0, len(frame), 16):
        lines.append(f"\t0x{at:04x}:  {frame[at : at + 16].hex(' ', 2)}")
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("write", [bytes.hex, tcpdump, lambda frame: frame.hex(":").upper()])
def test_explain_reads_standard_input(
    write: object, commands: Commands, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_stdin(write(STRAY).encode(), monkeypatch)  # type: ignore[operator]
    assert "stray_forwarded" in commands.done("explain", "-", "--state", state)


def set_stdin(data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes `data` the standard input."""
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data), encoding="utf-8"))


@pytest.mark.full
def test_each_of_six_thousand_pasted_packets_is_explained(
    commands: Commands, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_stdin(tcpdump(STRAY).encode() * 6000, monkeypatch)
    assert len(json.loads(commands.done("explain", "-", "--state", state, "--json"))) == 6000


def test_oversized_input_is_refused_and_not_truncated(
    commands: Commands, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyxdp_gossip.cli.replay.commands.TEXT_MAX", 1 << 20)
    set_stdin(tcpdump(STRAY).encode() * 6000, monkeypatch)
    assert "has more than 1 MiB" in commands.refused("explain", "-", "--state", state)


def test_utf16_input_is_read(
    commands: Commands, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_stdin(tcpdump(STRAY).encode("utf-16"), monkeypatch)
    assert "stray_forwarded" in commands.done("explain", "-", "--state", state)


def test_binary_standard_input_gives_a_one_line_error(
    commands: Commands, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_stdin(b"\xff\xd8\xff\xe0", monkeypatch)
    assert "not text" in commands.refused("explain", "-", "--state", state)
    set_stdin(b"\xd4\xc3\xb2\xa1", monkeypatch)
    assert "`--pcap -" in commands.refused("explain", "-", "--state", state)


WRONG = [
    (("xyz",), "'x'"),
    (("abc",), "(3) is odd"),
    (("",), "has 0 bytes"),
    (("00" * (FRAME_MAX + 1),), f"expected 1 to {FRAME_MAX}"),
    ((), "--pcap with --number"),
    (("00", "--pcap", "x", "--number", "1"), "--pcap with --number"),
    (("--pcap", "x"), "--pcap with --number"),
    (("--number", "1"), "--pcap with --number"),
    (("--pcap", "/none", "--number", "1"), "/none: No such file or directory"),
    (("--pcap", "/none", "--number", "0"), "0 is not in the range"),
]


@pytest.mark.parametrize(("words", "said"), WRONG)
def test_invalid_explain_arguments_give_a_one_line_error(
    words: tuple[str, ...], said: str, commands: Commands, state: Path
) -> None:
    assert said in commands.refused("explain", *words, "--state", state)


def test_tunnel_packet_is_decapsulated(commands: Commands, state: Path) -> None:
    inner = ip(4) / tcp(State.OWN)
    words = ["explain", tunnelled(inner).hex(), "--state", state]
    output = commands.done(*words).splitlines()
    assert output[1] == "tcp 203.0.113.9:50001 -> 198.51.100.1:443"
    assert "gue from 10.8.0.14" in output[2]
    assert output[-1].startswith("pass: delivered_stray.")
    found = json.loads(commands.done(*words, "--json"))
    assert (found["sender"], bytes.fromhex(found["output"])) == ("10.8.0.14", decapsulated(inner))
    assert "tx: misdirected_flooded" in commands.done(*words, "--no-sockets")


@given(st.text(max_size=80))
def test_any_text_is_a_frame_or_refused(text: str) -> None:
    try:
        assert all(frames_of(text))
    except ConfigError as error:
        output = str(error)
    else:
        output = ""
    assert "\n" not in output


@given(st.binary(min_size=1, max_size=200))
def test_every_frame_can_be_given_in_hex(frame: bytes) -> None:
    assert frames_of(frame.hex()) == frames_of(tcpdump(frame)) == [frame]


def test_without_an_agent_there_is_nothing_to_dump(commands: Commands, tmp_path: Path) -> None:
    config = tmp_path / "pop.toml"
    config.write_text(
        '[host]\nid = 3\ninterface = "eth0"\n[gossip]\ngroup = "239.192.7.1:7946"\n'
        'insecure = true\n[[service]]\nvip = "198.51.100.1"\nport = 443\nprotocol = "tcp"\n'
        f'[dataplane]\npins = "{tmp_path}"\n'
    )
    assert "no pinned maps" in commands.refused("dump", "--config", config)


# ---- state files ----


def test_state_is_the_same_in_toml_json_and_csv(tmp_path: Path) -> None:
    world = tables()
    lines = ["[host]", *toml(world["host"]), "[tunnel]", *toml(world["tunnel"])]
    for name, rows in (
        ("service", world["service"]), ("peer", world["peer"]), ("session", session_rows()),
    ):  # fmt: skip
        for row in rows:
            lines += [f"[[{name}]]", *toml(row)]
    path = tmp_path / "state.toml"
    path.write_text("\n".join(lines))
    rows = ["client,client_port,vip,port,protocol,owner,closed"]
    rows += [",".join(map(str, row.values())) for row in session_rows()]
    table = tmp_path / "sessions.csv"
    table.write_text("\n".join(rows))
    pop, sessions = load_state(path)
    assert (pop, sessions) == load_state(write_state(tmp_path))
    assert sessions == list(read_sessions(table)) == golden_sessions()
    assert UNOWNED in [session.owner for session in sessions]


def test_the_state_file_of_the_documentation_can_be_read(tmp_path: Path) -> None:
    text = (ROOT / "docs/reference/files.md").read_text()
    path = tmp_path / "state.toml"
    path.write_text(text.partition("```toml\n")[2].partition("```")[0])
    table = tmp_path / "sessions.csv"
    table.write_text(text.partition("```csv\n")[2].partition("```")[0])
    pop, sessions = load_state(path)
    assert (pop.host, [peer.id for peer in pop.peers]) == (3, [4])
    assert sessions == list(read_sessions(table))


def test_documented_output_has_the_steps_of_a_stray(commands: Commands, state: Path) -> None:
    """The page shows another packet and live tables, so only the answers to the steps differ."""

    def steps(lines: list[str]) -> list[str]:
        return [line.partition("?")[0] for line in lines]

    _, example = code_blocks("docs/guide/troubleshooting.md", "console")
    output = commands.done("explain", STRAY.hex(), "--state", state)
    assert steps(example.splitlines()[3:]) == steps(output.splitlines()[2:])


def toml(row: dict[str, object]) -> list[str]:
    return [f"{key} = {json.dumps(value)}" for key, value in row.items()]


def changed(path: str, value: object) -> dict[str, object]:
    """Returns the golden state with the value at `path` replaced, or removed if `value` is None."""
    world = json.loads(json.dumps(tables() | {"session": session_rows()}))
    *parents, last = (int(key) if key.isdigit() else key for key in path.split("."))
    at = world
    for key in parents:
        at = at[key]
    if value is None:
        del at[last]
    else:
        at[last] = value
    return world  # type: ignore[no-any-return]


BAD_STATES = [
    ("hosts", {}, "unknown key `hosts` in the file; did you mean `host`"),
    ("host", None, "the table [host] is missing"),
    ("host.id", 65001, "[host] id is 65001"),
    ("host.address", "2001:db8::1", "expected an IPv6 address"),
    ("host.address", None, "[host] address is missing"),
    ("host.mac", "02", "a MAC address"),
    ("tunnel.port", 0, "[tunnel] port is 0"),
    ("tunnel.flood_group", "10.0.0.1", "a multicast address"),
    ("tunnel.flood_cookie", "00", "16 hexadecimal digits"),
    ("tunnel.mtu", 43, "[tunnel] mtu is 43"),
    ("service", [], "at least one [[service]]"),
    ("service.1.protocol", "tcp", "no duplicates"),
    ("service.0.vip", "::g", "[service] vip"),
    ("peer.0.id", 3, "already used"),
    ("peer.0.address", "10.8.0.15", "already used"),
    ("peer.0.gateway_mac", "02:00:00:00:00:01", "either `mac` or `gateway_mac`"),
    ("peer.1.vlan", 4095, "[peer] vlan"),
    ("peer.0.cookie", "zz", "[peer] cookie"),
    ("peer.0.cookies_here", "zz", "[peer] cookies_here"),
    ("peer.0.cookies_here", ["zz"], "one or two cookies"),
    ("peer.0.cookies_flood", ["00" * 8] * 3, "one or two cookies"),
    ("peer.0.cookies_flood", [1], "one or two cookies"),
    ("session", {}, "`session` is not a list"),
    ("session.0", 7, "[[session]] 1: expected client, client_port, vip, port, protocol, owner"),
    ("session.2.owner", None, "[[session]] 3: expected client"),
    ("session.2.owner", "nobody", '0 to 65000, or "unowned"'),
    ("session.2.owner", 65001, "owner is '65001'"),
    ("session.2.client_port", True, "client_port is 'true'"),
    ("session.2.client", "2001:db8::1", "IP versions"),
    ("session.2.client", "x", "'x' does not appear to be"),
    ("session.2.protocol", "sctp", "expected 'tcp' or 'udp'"),
    ("session.2.port", 444, "not listed in [[service]]"),
]  # fmt: skip


@pytest.mark.parametrize(("where", "value", "said"), BAD_STATES)
def test_invalid_value_in_a_state_file_gives_a_one_line_error(
    where: str, value: object, said: str, commands: Commands, tmp_path: Path
) -> None:
    path = tmp_path / "state.json"
    path.write_text(json.dumps(changed(where, value)))
    assert said in commands.refused("explain", STRAY.hex(), "--state", path)


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("s.json", "{", "not valid JSON"),
        ("s.json", "[" * 100_000, "cannot be read"),
        ("s.json", "[]", "expected a JSON object"),
        ("s.toml", "a = " + "[" * 100_000, "cannot be read"),
        ("s.toml", "\udcff", "s.toml:1: not valid UTF-8"),
        ("s.toml", "x = 1", "unknown key `x`"),
    ],
)
def test_broken_state_file_gives_a_one_line_error(
    name: str, text: str, said: str, commands: Commands, tmp_path: Path
) -> None:
    path = tmp_path / name
    path.write_bytes(text.encode(errors="surrogateescape"))
    assert said in commands.refused("explain", STRAY.hex(), "--state", path)


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        (
            "s.csv",
            "client,owner\n203.0.113.9,4\n",
            "columns client",
        ),
        (
            "s.csv",
            f"{','.join(session_rows()[0])}\n1,2,3,4\n",
            "s.csv:2: the row ['1', '2', '3', '4'] is incomplete",
        ),
        (
            "s.csv",
            f"\n{','.join(session_rows()[0])}\n\n1,2,3,4,5,6,7\n",
            "s.csv:4: protocol is '5'",
        ),
        ("s.csv", "", "is empty"),
        ("s.txt", f"{','.join(session_rows()[0])[:-1]}\n", "`close`; did you mean `closed`?"),
        ("s.json", "{}", "expected a list of sessions"),
        ("s.json", "[1]", "session 1: expected client"),
    ],
)
def test_broken_session_list_gives_a_one_line_error(
    name: str, text: str, said: str, commands: Commands, state: Path, tmp_path: Path
) -> None:
    path = tmp_path / name
    path.write_text(text)
    words = ["explain", STRAY.hex(), "--state", state, "--sessions", path]
    assert said in commands.refused(*words)


def test_session_list_overrides_the_sessions_of_the_state(
    commands: Commands, state: Path, tmp_path: Path
) -> None:
    row = next(row for row in session_rows() if row["owner"] == PEER) | {"owner": 5}
    path = tmp_path / "s.json"
    path.write_text(json.dumps([row]))
    words = ["explain", STRAY.hex(), "--state", state, "--sessions", path, "--json"]
    assert json.loads(commands.done(*words))["owner"] == 5
