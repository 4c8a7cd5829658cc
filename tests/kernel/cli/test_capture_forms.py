# SPDX-License-Identifier: BSD-2-Clause
"""Tests reading the capture formats of tcpdump and Wireshark, with tshark as the oracle."""

from __future__ import annotations

import bz2
import gzip
import lzma
import signal
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from pyxdp_gossip.cli.replay.pcap import Capture, Captured
from tests.kernel.dissection import dissect
from tests.kernel.namespaces import Namespace
from tests.unit.cli.golden_files import (
    MISS,
    MISS6,
    STRAY,
    Commands,
    commands,
    write_capture,
    write_state,
)
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

__all__ = ["commands"]  # This re-exports a fixture.
FRAMES = [STRAY, MISS, MISS6]
FIELDS = ("ip.src", "ipv6.src", "tcp.srcport", "udp.srcport")
PAYLOAD = b"of this test"
Make = Callable[[Path, Path], None]


def tool(*words: object) -> None:
    subprocess.run([str(word) for word in words], check=True, capture_output=True)


def two_interfaces(source: Path, out: Path) -> None:
    """Writes a capture whose interfaces differ in snap length and link type.

    Libpcap refuses such a file.
    """
    short, raw = source.with_name("short.pcap"), source.with_name("raw.pcap")
    tool("editcap", "-F", "pcap", "-s", 96, source, short)
    tool("editcap", "-F", "pcap", "-C", 14, "-L", "-T", "rawip", source, raw)
    tool("mergecap", "-a", "-w", out, source, short, raw)


def packed(pack: Callable[[bytes], bytes]) -> Make:
    def make(source: Path, out: Path) -> None:
        out.write_bytes(pack(source.read_bytes()))

    return make


FORMS: dict[str, Make] = {
    "pcap": lambda source, out: tool("editcap", "-F", "pcap", source, out),
    "nanoseconds": lambda source, out: tool("editcap", "-F", "nsecpcap", source, out),
    "pcapng": lambda source, out: tool("editcap", "-F", "pcapng", source, out),
    "raw IP": lambda source, out: tool("editcap", "-C", 14, "-L", "-T", "rawip", source, out),
    "two interfaces": two_interfaces,
    "gzip": packed(gzip.compress),
    "bzip2": packed(bz2.compress),
    "xz": packed(lzma.compress),
}
NOT_BY_TSHARK = ("bzip2", "xz")


def read(path: Path) -> list[Captured]:
    with Capture(path) as capture:
        found = capture.read(1000)
        assert (capture.damage, capture.skipped) == ("", {})
    return found


def seen(captured: Captured) -> tuple[str, ...]:
    """Returns the values of FIELDS in a captured frame, as scapy parses it."""
    packet = Ether(captured.frame)
    return tuple(
        str(getattr(packet[layer], name)) if layer in packet else ""
        for layer, name in ((IP, "src"), (IPv6, "src"), (TCP, "sport"), (UDP, "sport"))
    )


def by_tshark(path: Path) -> list[tuple[str, ...]]:
    return [tuple(row.values()) for row in dissect(path, *FIELDS)]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.needs
def test_each_capture_format_is_read_as_tshark_reads_it(
    form: str, tmp_path: Path, commands: Commands
) -> None:
    source, path = write_capture(tmp_path / "source.pcap", FRAMES), tmp_path / "capture"
    FORMS[form](source, path)
    found = read(path)
    assert [seen(captured) for captured in found] == by_tshark(
        source if form in NOT_BY_TSHARK else path
    )
    assert len(found) == len(FRAMES) * (3 if form == "two interfaces" else 1)
    assert [captured.at[0] for captured in found] == [*range(len(FRAMES))] * (
        len(found) // len(FRAMES)
    )
    each = commands.done("replay", path, "--state", write_state(tmp_path), "--each").splitlines()
    expected = ["stray_forwarded", "miss_flooded", "miss_flooded"] * (len(found) // len(FRAMES))
    assert [line.split()[1] for line in each[: len(found)]] == expected


@pytest.mark.parametrize("link", ["LINUX_SLL", "LINUX_SLL2"])
def test_capture_on_the_any_interface_is_read(
    link: str, netns: Callable[[str], Namespace], tmp_path: Path
) -> None:
    namespace, path = netns("a"), tmp_path / "any.pcap"
    namespace.ip("link set lo up")
    command = ["tcpdump", "-i", "any", "-y", link, "-U", "-w", str(path), "udp"]
    tcpdump = namespace.run(lambda: subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
    assert tcpdump.stderr is not None
    while "listening on" not in tcpdump.stderr.readline():
        assert tcpdump.poll() is None
    ports = []
    for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
        with namespace.run(socket.socket, family, socket.SOCK_DGRAM) as sender:
            sender.sendto(PAYLOAD, (address, 9))
            ports.append(str(sender.getsockname()[1]))
    wait_for(lambda: path.read_bytes().count(PAYLOAD) == 2, "both packets in the file")
    tcpdump.send_signal(signal.SIGINT)
    tcpdump.communicate()
    found = [seen(captured) for captured in read(path)]
    assert found == by_tshark(path)
    assert {row[3] for row in found} == set(ports)


@pytest.mark.needs
def test_truncated_frame_is_classified_if_its_headers_are_complete(
    tmp_path: Path, commands: Commands
) -> None:
    frame = STRAY + bytes(500)
    frame = frame[:16] + (len(frame) - 14).to_bytes(2) + frame[18:]  # Sets the IP total length.
    path, out = tmp_path / "cut.pcap", tmp_path / "out.pcap"
    write_capture(path, [frame[:size] for size in (60, 36, 20)], wire_len=len(frame))
    each = commands.done("replay", path, out, "--state", write_state(tmp_path), "--each")
    endings = [line.split()[1] for line in each.splitlines()[:3]]
    assert endings == ["stray_forwarded", "passed_unparsed", "passed_unparsed"]
    sent = read(out)[0]
    assert sent.frame.endswith(frame[14:60])
    assert sent.wire_len - len(sent.frame) == len(frame) - 60


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.needs
def test_unsegmented_gso_frame_is_replayed_as_its_first_segment(
    family: int, tmp_path: Path, commands: Commands
) -> None:
    length = 16 if family == 4 else 18
    packet = {4: STRAY, 6: MISS6}[family]
    frame = packet[:length] + b"\0\0" + packet[length + 2 :] + bytes(60_000)
    path, out = write_capture(tmp_path / "in.pcap", [frame]), tmp_path / "out.pcap"
    each = commands.done("replay", path, out, "--state", write_state(tmp_path), "--each")
    assert each.split()[1] == {4: "stray_forwarded", 6: "miss_flooded"}[family]
    (sent,) = read(out)
    tunnelled = frame[:length] + (1500 - 40 * (family == 6)).to_bytes(2) + frame[length + 2 : 1514]
    assert sent.frame.endswith(tunnelled[14:])
