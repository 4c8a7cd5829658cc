# SPDX-License-Identifier: BSD-2-Clause
"""Tests `pyxdp-gossip replay`: one golden verdict and output per frame, and one-line errors."""

from __future__ import annotations

import json
import re
import struct
import subprocess
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether
from scapy.utils import RawPcapReader

from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.cli.replay.pcap import Capture, Captured
from pyxdp_gossip.cli.replay.replay import FrameOutcome, Replay, replay
from pyxdp_gossip.cli.replay.state_file import state_of_config
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.forward.cookie import tunnel_cookie
from pyxdp_gossip.forward.quic_lb import QuicLb
from pyxdp_gossip.forward.stats import SENTENCES, VERDICTS
from pyxdp_gossip.forward.templates import HeaderTemplate
from tests.examples import examples
from tests.golden.packets import OVERHEAD, Golden, encapsulated, ethernet, ip, tcp, udp
from tests.golden.tunnel import decapsulated, tunnel_rows, tunnelled
from tests.golden.world import OWN_ADDRESS, PEER, ROUTES, State, underlay
from tests.model.data_path import MARK_FLOOD, MARK_HOP
from tests.unit.cli.golden_files import (
    MISS,
    ROWS,
    STRAY,
    Commands,
    commands,
    golden_sessions,
    golden_state,
    session_rows,
    tables,
    write_capture,
    write_state,
)

__all__ = ["commands"]  # a fixture


TUNNELLED = tunnelled(ip(4) / tcp(State.OWN))


class Frames:
    """A fake capture that holds the given frames."""

    def __init__(self, frames: list[bytes]) -> None:
        self.damage = ""
        self._left = [
            Captured(frame, len(frame), (0, 0), number) for number, frame in enumerate(frames, 1)
        ]

    def read(self, limit: int) -> list[Captured]:
        found, self._left = self._left[:limit], self._left[limit:]
        return found


def replayed(
    frames: list[bytes], *, group: bool = True, sockets: bool = False
) -> tuple[Replay, list[FrameOutcome]]:
    state = golden_state(group=group)
    seen: list[FrameOutcome] = []
    forwarder = state.forwarder(golden_sessions(), sockets=sockets)
    return replay(Frames(frames), forwarder, state, seen.append), seen


def frames_of(path: Path) -> list[bytes]:
    """Reads the frames of a capture with scapy."""
    with RawPcapReader(str(path)) as reader:
        return [bytes(frame) for frame, _ in reader]


@pytest.mark.parametrize("suffix", ["pcap", "pcapng"])
def test_golden_packets_get_their_golden_verdicts_and_outputs(
    suffix: str, tmp_path: Path, commands: Commands
) -> None:
    capture = write_capture(tmp_path / f"in.{suffix}", [row.frame for row in ROWS])
    out, sent, sums = (tmp_path / name for name in ("out.pcap", "sent.pcap", "sums.json"))
    output = commands.done(
        "replay", capture, out, "--state", write_state(tmp_path), "--sent", sent,
        "--json", sums, "--no-sockets", "--each",
    )  # fmt: skip
    each = [line.split()[:2] for line in output.splitlines()[: len(ROWS)]]
    assert each == [[str(number), row.ending] for number, row in enumerate(ROWS, 1)]
    kept = [row.output for row in ROWS if VERDICTS[row.ending] != "drop"]
    assert frames_of(out) == kept
    assert frames_of(sent) == [row.output for row in ROWS if VERDICTS[row.ending] == "tx"]
    found = json.loads(sums.read_text())
    counted = {row["name"]: row["frames"] for row in found["endings"]}
    assert counted == Counter(row.ending for row in ROWS)
    assert found["frames"] == sum(counted.values()) == len(ROWS)
    tunnelled_out = [Ether(frame).payload for frame in frames_of(sent)]
    assert sum(found["sent_to"].values()) == sum(IP in packet for packet in tunnelled_out)
    assert found["sent_to"]["host 4"] == sum(
        packet[IP].dst == str(ROUTES[PEER].destination) for packet in tunnelled_out if IP in packet
    )
    for name in counted:
        assert f"{counted[name]}  {VERDICTS[name]}" in output
        assert SENTENCES[name].split()[0] in output


def test_replay_assumes_sockets_for_this_hosts_sessions_by_default() -> None:
    frame = bytes(ethernet() / ip(6) / tcp(State.OWN))
    for sockets, verdict in ((True, "passed_own"), (False, "miss_flooded")):
        total, (outcome,) = replayed([frame], sockets=sockets)
        assert total.verdicts == {verdict: 1}
        assert outcome.verdict == verdict


def test_flood_without_a_group_is_copied_to_each_reachable_host() -> None:
    total, seen = replayed([MISS, STRAY], group=False)
    hosts = sorted(host for host, route in ROUTES.items() if len(MISS) - 14 + OVERHEAD <= route.mtu)
    copies = [encapsulated(MISS, ROUTES[host], MARK_FLOOD) for host in hosts]
    assert [result.output for result in seen] == [*copies, encapsulated(STRAY, ROUTES[PEER])]
    assert [result.number for result in seen] == [*[1] * len(hosts), 2]
    assert (total.frames, total.flood_copies) == (2, len(hosts) - 1)
    assert total.sent_to == Counter(ROUTES[host].destination for host in (*hosts, PEER))


def written(row: Golden) -> bytes:
    """Returns the expected output. A probe reply carries the cookie that this host sends with."""
    cookie = ROUTES[PEER].cookie
    return row.output.replace(b"us-to-4.", cookie) if row.ending == "probe_answered" else row.output


def test_tunnel_packets_are_decapsulated(tmp_path: Path, commands: Commands) -> None:
    rows = [row for row in tunnel_rows() if row.flood and row.agent_alive]
    capture = write_capture(tmp_path / "in.pcap", [row.frame for row in rows])
    out, sums = tmp_path / "out.pcap", tmp_path / "sums.json"
    state = write_state(tmp_path)
    commands.done("replay", capture, out, "--state", state, "--json", sums, "--no-sockets")
    found = json.loads(sums.read_text())
    printed = commands.done("replay", capture, "--state", state, "--no-sockets", "--json")
    assert json.loads(printed) == found
    counted = {row["name"]: row["frames"] for row in found["endings"]}
    assert counted == Counter(row.ending for row in rows)
    assert frames_of(out) == [written(row) for row in rows if VERDICTS[row.ending] != "drop"]
    assert {"delivered_syn", "misdirected_flooded", "probe_answered"} <= set(counted)


def test_misdirected_packet_without_a_group_is_copied_to_each_host() -> None:
    inner = ip(4) / tcp(State.OWN)
    total, seen = replayed([tunnelled(inner)], group=False)
    frame = bytes(ethernet() / inner)
    hosts = sorted(
        host for host, route in ROUTES.items() if len(frame) - 14 + OVERHEAD <= route.mtu
    )
    assert total.verdicts == {"misdirected_flooded": 1}
    assert [result.output for result in seen] == [
        encapsulated(frame, ROUTES[host], MARK_FLOOD | MARK_HOP) for host in hosts
    ]
    assert total.flood_copies == len(hosts) - 1


def test_stray_from_another_host_is_decapsulated_and_passed() -> None:
    inner = ip(6) / tcp(State.OWN)
    total, (outcome,) = replayed([tunnelled(inner)], sockets=True)
    assert total.verdicts == {"delivered_stray": 1}
    assert outcome.output == decapsulated(inner)


@settings(max_examples=examples(300))
@given(
    st.lists(
        st.one_of(st.binary(max_size=120), st.sampled_from([STRAY, MISS, TUNNELLED])), max_size=200
    )
)
def test_verdict_counters_sum_to_the_number_of_frames(frames: list[bytes]) -> None:
    total, seen = replayed(frames)
    assert total.frames == sum(total.verdicts.values()) == len(seen) == len(frames)
    assert Counter(outcome.verdict for outcome in seen) == total.verdicts


@pytest.fixture(scope="module")
def captures(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """Returns the bytes of a valid capture in each format."""
    folder = tmp_path_factory.mktemp("captures")
    return {
        suffix: write_capture(folder / f"good.{suffix}", [STRAY, MISS] * 3).read_bytes()
        for suffix in ("pcap", "pcapng")
    }


@settings(max_examples=examples(400), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.sampled_from(["pcap", "pcapng", "noise"]),
    st.binary(max_size=200),
    st.lists(st.tuples(st.integers(0, 1000), st.integers(0, 255)), max_size=4),
    st.integers(0, 1000),
)
def test_any_file_is_read_up_to_its_damage_or_refused_in_a_line(
    captures: dict[str, bytes],
    tmp_path: Path,
    kind: str,
    noise: bytes,
    patches: list[tuple[int, int]],
    length: int,
) -> None:
    data = bytearray(captures.get(kind, noise))
    for at, value in patches if data else ():
        data[at % len(data)] = value
    path = tmp_path / "any"
    path.write_bytes(data[: length or None])
    state = golden_state()
    try:
        with Capture(path) as capture:
            total = replay(capture, state.forwarder(()), state, lambda _: None)
    except ConfigError as error:
        total = Replay(damage=str(error))
    assert sum(total.verdicts.values()) == total.frames
    assert "\n" not in total.damage


@pytest.mark.parametrize("suffix", ["pcap", "pcapng"])
def test_truncated_capture_is_read_up_to_the_cut_with_a_warning(
    suffix: str, captures: dict[str, bytes], tmp_path: Path, commands: Commands
) -> None:
    path = tmp_path / f"cut.{suffix}"
    path.write_bytes(captures[suffix][:-50])
    status, out, err = commands.run("replay", path, "--state", write_state(tmp_path))
    assert status == 0
    assert re.search(r"^ *5 +all frames", out, re.M)
    assert "5 frames: truncated" in err
    assert err.count("\n") == 1


def test_frames_that_the_snap_length_cut_are_counted(tmp_path: Path, commands: Commands) -> None:
    path = write_capture(tmp_path / "snap.pcap", [STRAY[:40], STRAY[:20]], wire_len=len(STRAY))
    output = commands.done("replay", path, "--state", write_state(tmp_path))
    assert "2 frames were truncated" in output
    assert "passed_unparsed" in output


def test_frames_without_ip_are_skipped_with_a_warning(tmp_path: Path, commands: Commands) -> None:
    wireless = write_capture(tmp_path / "wireless.pcap", [STRAY, MISS])
    data = wireless.read_bytes()
    wireless.write_bytes(data[:20] + (105).to_bytes(4, "little") + data[24:])
    status, _, err = commands.run("replay", wireless, "--state", write_state(tmp_path))
    assert status == 1
    assert "2 frames of link type 105" in err


def mixed_capture(path: Path, frames: list[tuple[int, bytes]], offset_s: int = 0) -> Path:
    """Writes a pcapng file with one interface per link type, each with the offset `offset_s`."""

    def block(kind: int, body: bytes) -> bytes:
        body = body.ljust((len(body) + 3) // 4 * 4, b"\0")
        size = struct.pack("<I", len(body) + 12)
        return struct.pack("<I", kind) + size + body + size

    option = struct.pack("<HHqHH", 14, 8, offset_s, 0, 0)
    links = sorted({link for link, _ in frames})
    data = block(0x0A0D0D0A, struct.pack("<IHHq", 0x1A2B3C4D, 1, 0, -1))
    data += b"".join(block(1, struct.pack("<HHI", link, 0, 0) + option) for link in links)
    for at_us, (link, frame) in enumerate(frames):
        head = struct.pack("<IIIII", links.index(link), 0, at_us, len(frame), len(frame))
        data += block(6, head + frame)
    path.write_bytes(data)
    return path


def test_a_frames_number_is_the_one_that_wireshark_shows(
    tmp_path: Path, commands: Commands
) -> None:
    """Frames without IP count too, as they do in tshark."""
    frames = [(105, STRAY), (1, STRAY), (105, MISS), (228, MISS[14:])]
    path, by = mixed_capture(tmp_path / "mixed.pcapng", frames), ["--state", write_state(tmp_path)]
    command = ["tshark", "-r", str(path), "-Y", "tcp", "-T", "fields", "-e", "frame.number"]
    numbers = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert numbers == ["2", "4"]
    _, out, _ = commands.run("replay", path, *by, "--each")
    assert out.splitlines()[:2] == [
        "2 stray_forwarded to host 4",
        "4 miss_flooded to the flood group",
    ]
    assert "stray_forwarded" in commands.done("explain", *by, "--pcap", path, "--number", 2)
    assert "miss_flooded" in commands.done("explain", *by, "--pcap", path, "--number", 4)
    for number, output in ((1, "frame 1 is not"), (3, "frame 3 is not"), (5, "only 4 frames")):
        assert output in commands.refused("explain", *by, "--pcap", path, "--number", number)


@pytest.mark.parametrize("offset_s", [0, 1_700_000_000, -5])
def test_pcapng_timestamp_offset_is_applied(offset_s: int, tmp_path: Path) -> None:
    path = mixed_capture(tmp_path / "late.pcapng", [(1, STRAY), (1, MISS)], offset_s)
    with Capture(path) as capture:
        assert [captured.at for captured in capture.read(3)] == [(offset_s, 0), (offset_s, 1000)]


@pytest.mark.parametrize("snap_len", [96, 128])
@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("make", [tcp, udp])
def test_packet_truncated_after_its_headers_is_classified(
    make: Callable[[State], Any], family: int, snap_len: int, tmp_path: Path, commands: Commands
) -> None:
    frame = bytes(ethernet() / ip(family) / make(State.OTHER) / bytes(1000))
    path = write_capture(tmp_path / "cut.pcap", [frame[:snap_len]], wire_len=len(frame))
    _, out, _ = commands.run("replay", path, "--state", write_state(tmp_path), "--each")
    assert out.startswith("1 stray_forwarded")


def test_tunnel_packet_truncated_in_its_inner_headers_is_not_guessed(
    tmp_path: Path, commands: Commands
) -> None:
    for size in range(44, len(TUNNELLED), 7):
        path = write_capture(tmp_path / "cut.pcap", [TUNNELLED[:size]], wire_len=len(TUNNELLED))
        _, out, _ = commands.run("replay", path, "--state", write_state(tmp_path), "--each")
        assert out.startswith(("1 passed_unparsed", "1 tunnel_malformed")), (size, out)


def refusals(folder: Path) -> dict[str, tuple[list[object], str]]:
    state = write_state(folder)
    good = write_capture(folder / "good.pcap", [STRAY])
    broken = folder / "broken.toml"
    broken.write_text("[host\n")
    empty = folder / "empty"
    empty.write_bytes(b"")
    by = ["--state", state]
    return {
        "no state": ([good], "--config or --state"),
        "both": ([good, *by, "--config", broken], "--config or --state"),
        "missing capture": ([folder / "none", *by], "No such file or directory"),
        "folder": ([folder, *by], "Is a directory"),
        "empty": ([empty, *by], "expected a pcap or pcapng file"),
        "no capture": ([state, *by], "is text; expected a pcap or pcapng file"),
        "missing state": ([good, "--state", folder / "none"], "none: cannot be read"),
        "no TOML": ([good, "--state", broken], "not valid TOML"),
        "out is in": ([good, good, *by], "twice"),
        "two outputs": ([good, folder / "o", *by, "--sent", folder / "o"], "twice"),
        "no such folder": ([good, folder / "x" / "y", *by], "No such file or directory"),
        "json": ([good, *by, "--json", folder], "Is a directory"),
        "sessions": ([good, *by, "--sessions", folder / "no.csv"], "no.csv: cannot be read"),
    }


WRONG = (
    "no state", "both", "missing capture", "folder", "empty", "no capture",
    "missing state", "no TOML", "out is in", "two outputs", "no such folder", "json", "sessions",
)  # fmt: skip


@pytest.mark.parametrize("what", WRONG)
def test_invalid_replay_arguments_give_a_one_line_error(
    what: str, tmp_path: Path, commands: Commands
) -> None:
    words, output = refusals(tmp_path)[what]
    assert output in commands.refused("replay", *words)


def write_config(folder: Path) -> Path:
    """Writes the golden state as a configuration file, and returns its path."""
    world = tables()
    peers = "".join(
        f'[[peer]]\nid = {peer["id"]}\naddress = "{peer["address"]}"\nmac = "{peer["mac"]}"\n'
        for peer in world["peer"]
        if "mac" in peer
    )
    services = "".join(
        f'[[service]]\nvip = "{service["vip"]}"\nport = {service["port"]}\n'
        f'protocol = "{service["protocol"]}"\n'
        for service in world["service"]
    )
    config = folder / "pop.toml"
    config.write_text(
        f'[host]\nid = 3\ninterface = "eth0"\naddress = "{world["host"]["address"]}"\n'
        f'[gossip]\ngroup = "239.192.7.1:7946"\ninsecure = true\n{services}{peers}'
    )
    return config


def test_replay_works_with_a_configuration_and_a_session_list(
    tmp_path: Path, commands: Commands
) -> None:
    config = write_config(tmp_path)
    sessions = tmp_path / "sessions.json"
    sessions.write_text(json.dumps(session_rows()))
    capture = write_capture(tmp_path / "in.pcap", [STRAY, MISS])
    out = tmp_path / "out.pcap"
    commands.done("replay", "--config", config, "--sessions", sessions, capture, out)
    stray, miss = frames_of(out)
    want = encapsulated(STRAY, ROUTES[PEER])
    # The MAC address and the cookie differ, and with the cookie the UDP checksum.
    for same in (slice(6), slice(14, 40), slice(42, 50), slice(58, None)):
        assert stray[same] == want[same]
    assert stray[50:58] != want[50:58], "the cookie is of the configuration's keys"
    assert miss[30:34] == bytes([239, 192, 7, 2])


def test_connection_ids_name_a_peer_of_the_configuration(
    tmp_path: Path, commands: Commands
) -> None:
    config = write_config(tmp_path)
    with config.open("a") as file:
        file.write("[[quic]]\nconfig_id = 2\n")
    text = config.read_text().replace('protocol = "udp"', 'protocol = "udp"\nquic = true')
    config.write_text(text)
    number = QuicLb(2).encode(PEER, b"nonce!")
    packet = ip(4) / UDP(sport=50000, dport=443) / (b"\x41" + number + bytes(40))
    capture = write_capture(tmp_path / "in.pcap", [bytes(ethernet() / packet)])
    output = commands.done("replay", "--config", config, capture, "--each")
    assert output.splitlines()[0] == f"1 quic_forwarded to host {PEER}"


@pytest.mark.parametrize("key", [1, 2, 3])
def test_tunnel_accepts_cookies_of_the_first_two_configured_keys(key: int, tmp_path: Path) -> None:
    secrets = {number: bytes([number]) * 32 for number in (1, 2, 3)}
    config = Config.load(write_config(tmp_path))
    keys = tuple(Key(number, secret) for number, secret in secrets.items())
    config = replace(config, gossip=replace(config.gossip, keys=keys))
    state = state_of_config(config, OWN_ADDRESS)
    for to, mark, verdict in (
        (OWN_ADDRESS, 0, "misdirected_flooded"),
        (state.flood_group, MARK_FLOOD, "flood_unknown"),
    ):
        assert to is not None
        frame = HeaderTemplate.build(
            source=underlay(PEER), destination=to, source_mac=bytes(6), destination_mac=bytes(6),
            tunnel_port=state.tunnel.port, mtu=1600, mark=mark,
            cookie=tunnel_cookie(secrets[key], packed16(underlay(PEER)), packed16(to)),
        ).apply(MISS)  # fmt: skip
        found, _ = state.forwarder(()).forward([frame])[0]
        assert found == (verdict if key < 3 else "tunnel_bad_cookie"), "two keys count"
