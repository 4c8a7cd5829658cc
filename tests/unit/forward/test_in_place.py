# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `forward_in_place` agrees with `forward`, and stays inside its buffer."""

import ctypes
import functools
import mmap
import sys
import tracemalloc
import warnings
from array import array

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pyxdp_gossip as xg
from pyxdp_gossip.forward.stats import VERDICTS
from tests.examples import examples
from tests.golden.cutting import cut_rows
from tests.golden.formats import FLAVOURS, flavoured_world, format_rows
from tests.golden.fragmenting import fragmented_rows
from tests.golden.odd import unusual_rows
from tests.golden.world import SERVICES, VIPS, golden_world
from tests.model.data_path import run
from tests.model.parser import TCP, parse_ipv6
from tests.unit.forward.golden_forwarding import forwarded, golden_forwarder, rows_without_tunnel
from tests.unit.forward.golden_receiver import receiving_forwarder
from tests.unit.forward.tunnel_formats import name_of

HEADROOM = 104
MORE_FRAGMENTS = 0x20
SLOTS = {
    slot: xg.Service(VIPS[family], port, protocol)
    for (family, protocol, port), slot in SERVICES.items()
}
STRAY = next(row.frame for row in rows_without_tunnel() if row.ending == "stray_forwarded")


@functools.cache
def frames_of(flavour):
    rows = (*rows_without_tunnel(), *unusual_rows(), *fragmented_rows(), *format_rows(flavour))
    return list(dict.fromkeys(row.frame for row in rows))


def laid_out(frames):
    """Returns a memory with the frames and no more than their headroom, and their places."""
    memory, places = bytearray(), array("Q")
    for frame in frames:
        places.extend((len(memory) + HEADROOM, len(frame)))
        memory += bytes(HEADROOM) + frame
    return memory, places


def uncut(flavour, frames):
    """Omits the segments that `forward` cuts, for which `forward_in_place` has no room."""
    world = flavoured_world(flavour)
    forwarder = receiving_forwarder(world)

    def is_cut(frame):
        ((verdict, _),) = forwarder.forward([frame])
        if verdict != "fragmented":
            return False
        first = forwarder.fragments(frame)[0]
        inner = first[14 + 4 * (first[12:14] == b"\x81\x00") + flavour.overhead :]
        is_ipv4 = inner[0] >> 4 == 4
        return not inner[6] & MORE_FRAGMENTS if is_ipv4 else parse_ipv6(inner, 0).protocol == TCP

    return [frame for frame in frames if not is_cut(frame)]


def compare_with_forward(flavour, frames, flood):
    """Asserts equal verdicts, bytes, order and counters. Returns the verdicts."""
    ours, oracle = (receiving_forwarder(flavoured_world(flavour), flood=flood) for _ in range(2))
    results = forwarded(oracle, frames)
    to_send, left = [], []
    for verdict, output in results:
        is_sent = VERDICTS[verdict] == "tx" and verdict != "fragmented"
        (to_send if is_sent else left).append((verdict, output))
    memory, places = laid_out(frames)
    assert ours.forward_in_place(memory, places) == len(to_send)
    outputs = [memory[at : at + size] for at, size in zip(places[::2], places[1::2], strict=True)]
    assert outputs == [output for _, output in to_send + left]
    assert [verdict for verdict, _ in ours.remaining()] == [verdict for verdict, _ in left]
    assert ours.counters() == oracle.counters()
    return {verdict for verdict, _ in results}


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_in_place_agrees_with_forward_on_all_golden_frames(flavour):
    verdicts = compare_with_forward(flavour, uncut(flavour, frames_of(flavour)), flood=True)
    assert verdicts >= {"stray_forwarded", "fragmented", "too_big_answered", "delivered_syn"}


@settings(max_examples=examples(500), deadline=None)
@given(
    st.sampled_from(FLAVOURS), st.integers(0, 300), st.booleans(), st.randoms(use_true_random=True)
)
def test_in_place_agrees_with_forward_on_mutated_bursts(flavour, count, flood, random):
    frames = [bytearray(frame) for frame in random.choices(frames_of(flavour), k=count)]
    for frame in filter(None, frames[::3]):
        frame[random.randrange(min(len(frame), 150))] = random.randrange(256)
    for frame in frames[::7]:
        del frame[random.randrange(150) :]
    compare_with_forward(flavour, uncut(flavour, frames), flood)


def test_segment_that_only_cutting_could_send_gets_the_icmp_error():
    """One that may be fragmented remains, for `fragments` to cut."""
    forwarder, verdicts = golden_forwarder(), set()
    for row in cut_rows():
        memory, places = laid_out([row.frame])
        is_sent = forwarder.forward_in_place(memory, places)
        output = memory[places[0] : places[0] + places[1]]
        if "without DF" in row.description or "fragments omit" in row.description:
            assert (forwarder.remaining()[0][0], output) == ("fragmented", row.frame)
        else:
            verdict = "too_big_answered" if is_sent else forwarder.remaining()[0][0]
            assert (verdict, output) == run(golden_world(), row.frame), row.description
            verdicts.add(verdict)
        assert forwarder.fragments(row.frame) == list(row.outputs), row.description
    assert "too_big_answered" in verdicts


def test_remaining_frames_have_the_keys_of_their_sessions():
    forwarder, seen = golden_forwarder(flood=False), set()
    for row in (*rows_without_tunnel(), *unusual_rows(), *fragmented_rows()):
        session = xg.explain(row.frame, forwarder).session
        memory, places = laid_out([row.frame])
        forwarder.forward_in_place(memory, places)
        for verdict, key in forwarder.remaining():
            if "v4-mapped" in row.description:  # No `Session` describes such an IPv6 packet.
                assert len(key) == 24
                continue
            is_served = session and session.service in SLOTS.values()
            assert key == (xg.session_key(session, SLOTS) if is_served else None), row.description
            seen.add((verdict, key and len(key)))
    assert seen >= {("passed_syn", 8), ("passed_syn", 24), ("icmp_dropped", 24), ("fragmented", 8)}
    assert seen >= {("passed_not_ip", None), ("passed_no_service", None)}


@pytest.fixture(scope="module")
def fenced():
    """Returns a page of memory. Any access just before or after it kills the process."""
    size = mmap.PAGESIZE
    pages = mmap.mmap(-1, 3 * size)
    start = ctypes.addressof(ctypes.c_char.from_buffer(pages))
    for fence in (start, start + 2 * size):
        assert ctypes.CDLL(None).mprotect(ctypes.c_void_p(fence), size, 0) == 0
    return memoryview(pages)[size : 2 * size]


@settings(max_examples=examples(500), deadline=None)
@given(st.sampled_from(FLAVOURS), st.randoms(use_true_random=True))
def test_overlapping_places_at_the_edges_stay_inside_the_memory(fenced, flavour, random):
    forwarder = receiving_forwarder(flavoured_world(flavour))
    for frame in random.choices(frames_of(flavour), k=200):
        frame = frame[: random.choice([random.randrange(150), 2000, 2000])]
        at = random.choice([random.randrange(HEADROOM), len(fenced) - len(frame)])
        fenced[at : at + len(frame)] = frame
        places = array("Q", [at, len(frame)] * 3)
        for _ in range(2):
            forwarder.forward_in_place(fenced, places)
            assert all(sum(places[row : row + 2]) <= len(fenced) for row in (0, 2, 4))


@pytest.mark.parametrize("place", [(1000, 1), (1001, 0), (0, 1001), (-1, 2), (2, -1), (0, 2**32)])
def test_place_outside_the_memory_is_refused_before_any_change(place):
    forwarder, before = golden_forwarder(), (bytes(HEADROOM) + STRAY).ljust(1000)
    memory, rows = bytearray(before), [[HEADROOM, len(STRAY)]] * 70 + [list(place)]
    places = np.array(rows)
    with pytest.raises(ValueError, match="not inside the memory of 1000 bytes"):
        forwarder.forward_in_place(memory, places)
    assert (memory, places.tolist(), forwarder.remaining()) == (before, rows, [])
    assert not any(forwarder.counters().values())


def test_frame_without_headroom_remains_unchanged():
    forwarder, memory = golden_forwarder(), bytearray(STRAY)
    assert forwarder.forward_in_place(memory, np.array([[0, len(STRAY)]])) == 0
    assert (forwarder.remaining()[0][0], memory) == ("no_headroom", STRAY)


@pytest.mark.parametrize(
    ("memory", "places"),
    [
        (bytes(99), np.zeros((1, 2), np.int64)),
        (np.zeros(99, object), np.zeros((1, 2), np.int64)),
        (bytearray(99), np.zeros((1, 2), float)),
        (bytearray(99), np.zeros((2, 2), np.int32)),
        (bytearray(99), np.zeros(3, np.int64)),
        (bytearray(99), np.zeros((4, 2), np.int64)[::2]),
        (bytearray(99), memoryview(bytes(16)).cast("Q")),
    ],
    ids=["bytes", "objects", "floats", "32 bits", "odd", "strided", "read-only places"],
)
def test_wrong_buffer_is_refused(memory, places):
    with pytest.raises((ValueError, BufferError)):
        golden_forwarder().forward_in_place(memory, places)


def test_copied_slice_of_an_array_gets_a_warning_and_a_kept_one_does_not():
    forwarder, (memory, places) = golden_forwarder(), laid_out([STRAY])
    with warnings.catch_warnings(record=True, action="always") as caught:
        forwarder.forward_in_place(memory, places)
        forwarder.forward_in_place(memory, memoryview(places)[:2])
        assert not caught
        forwarder.forward_in_place(memory, places[:2])
    assert len(caught) == (sys.version_info < (3, 14))


def test_in_place_creates_no_object_for_a_frame():
    forwarder, (memory, places) = golden_forwarder(), laid_out([STRAY, bytes(60)] * 5000)
    tracemalloc.start()
    sent = forwarder.forward_in_place(memory, places)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert sent == 5000
    assert peak < sent
