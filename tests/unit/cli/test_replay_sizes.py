# SPDX-License-Identifier: BSD-2-Clause
"""Tests `replay` and `explain` with merged frames, wide timestamps and little memory."""

import tracemalloc

import pytest
from scapy.layers.inet import UDP, in4_pseudoheader
from scapy.layers.inet6 import in6_pseudoheader
from scapy.layers.l2 import Ether
from scapy.utils import PcapNgWriter, checksum, rdpcap

from pyxdp_gossip.cli.replay.normalize import first_segment
from pyxdp_gossip.cli.replay.pcap import Captured
from pyxdp_gossip.cli.replay.state_file import load_state
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import MTU, State
from tests.unit.cli.golden_files import STRAY, commands, write_capture, write_state

__all__ = ["commands"]  # This re-exports a fixture.


def frame_of(family, transport, length, by_gro):
    """Returns a frame with an IP packet of this length, and a valid checksum or that of GRO."""
    packet = ip(family) / transport
    packet /= bytes(length - len(packet))
    if by_gro:
        pseudo = in4_pseudoheader if family == 4 else in6_pseudoheader
        header = pseudo(17 if UDP in packet else 6, packet, len(packet.payload))
        packet.payload.chksum = checksum(bytes(header)) ^ 0xFFFF
    return bytes(ethernet() / packet)


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize(
    ("length", "by_gro", "snap_len", "is_merged"),
    [
        (60_000, True, None, True),
        (MTU, True, 96, True),
        (MTU + 1, False, None, True),
        (MTU, False, None, False),
    ],
)
def test_segment_is_too_big_only_if_it_was_not_merged(
    commands, tmp_path, family, length, by_gro, snap_len, is_merged
):
    frame = frame_of(family, tcp(State.OTHER), length, by_gro)
    path = write_capture(tmp_path / "in.pcap", [frame[:snap_len]], wire_len=len(frame))
    for words in (("replay", path), ("explain", "--pcap", path, "--number", 1)):
        shown = commands.done(*words, "--state", write_state(tmp_path))
        assert ("stray_forwarded" in shown, "GRO" in shown) == (is_merged, is_merged), shown


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize(
    ("length", "by_gro", "left"), [(3000, True, 1500), (3000, False, 3000), (MTU, True, MTU)]
)
def test_datagram_is_reduced_only_with_both_signs_of_merging(family, length, by_gro, left):
    frame = frame_of(family, UDP(sport=5000, dport=443), length, by_gro)
    first = Ether(first_segment(Captured(frame, len(frame), (0, 0)), MTU).frame)
    assert (len(first.payload), first[UDP].len) == (left, len(first[UDP]))


def test_timestamp_beyond_32_bits_wraps_in_the_output(commands, tmp_path):
    source, out = tmp_path / "in.pcapng", tmp_path / "out.pcap"
    packet = Ether(STRAY)
    packet.time = 2**32 + 5
    with PcapNgWriter(str(source)) as writer:
        writer.write(packet)
    commands.done("replay", source, out, "--state", write_state(tmp_path))
    assert rdpcap(str(out))[0].time == 5


def test_small_state_file_allocates_little_memory(tmp_path):
    path = write_state(tmp_path)
    tracemalloc.start()
    try:
        load_state(path)
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()
