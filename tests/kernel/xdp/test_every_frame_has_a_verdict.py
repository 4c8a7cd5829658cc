# SPDX-License-Identifier: BSD-2-Clause
"""Sends thousands of malformed frames over a link, through the XDP program and the AF_XDP loop.

Each frame must get exactly one verdict, and that must be the verdict of the model.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.world import QUIC_SESSIONS_PORT, golden_world
from tests.kernel import golden_link
from tests.kernel.golden_link import HANDED_OVER, ROWS, Link
from tests.model.data_path import World, run
from tests.model.parser import SYN, UDP, NotReadableError, parse
from tests.mutations import ETHERNET_BYTES, fuzzed_frames
from tests.waiting import wait_for

link = golden_link.link

FRAMES = 6000
# This is less than any ring on the path holds, so no frame is lost before the program sees it.
AT_ONCE = 100
OF_LATER_FRAGMENTS = ("passed_fragment", "fragment_unknown", "fragment_forwarded")
KINDS = dict.fromkeys(OF_LATER_FRAGMENTS, "a later fragment") | {"passed_unowned": "miss_flooded"}
GOLDEN = [row.frame for row in ROWS if ETHERNET_BYTES <= len(row.frame) < 1000]


def by_kind(endings: Counter[str]) -> Counter[str]:
    """Merges the verdicts that depend on earlier frames and on timing.

    These are the verdicts of later fragments and of misses.
    """
    found: Counter[str] = Counter()
    for name, count in endings.items():
        found[KINDS.get(name, name)] += count
    return found


def records_an_id(world: World, frame: bytes) -> bool:
    """Returns whether the program may learn a QUIC connection id from the frame.

    The model does not learn ids.
    """
    ending, passed = run(world, frame)
    try:
        is_kept = parse(passed).destination_port == QUIC_SESSIONS_PORT
    except NotReadableError:
        return False
    return is_kept and ending in ("passed_own", "delivered_udp")


def may_reopen_a_port(world: World, frame: bytes) -> bool:
    """Returns whether the frame has a QUIC long header, and the port of another host's session.

    The model does not have the rule that passes such a packet if it opens a connection.
    """
    if run(world, frame)[0] != "stray_forwarded":
        return False
    packet = parse(frame)
    return packet.protocol == UDP and frame[packet.l4 + 8 :] >= b"\x80"


def records_a_syn(world: World, frame: bytes) -> bool:
    """Returns whether the program accepts a SYN, which makes the matching segments local."""
    ending, passed = run(world, frame)
    return ending in ("passed_syn", "passed_own", "delivered_syn") and parse(passed).is_syn


def bursts(frames: list[bytes], verdicts: list[str]) -> Iterator[tuple[int, int]]:
    """Yields each burst's bounds.

    A forwarded SYN begins a burst. After an earlier frame with its number, it could count as a
    retransmission, and be accepted.
    """
    start = 0
    for at, (frame, verdict) in enumerate(zip(frames, verdicts, strict=True)):
        is_forwarded = verdict in ("syn_forwarded", "stray_forwarded")
        if at == start + AT_ONCE or (is_forwarded and parse(frame).flags & SYN):
            yield start, at
            start = at
    yield start, len(frames)


def test_each_malformed_frame_gets_one_verdict_as_in_the_model(link: Link) -> None:
    frames = fuzzed_frames(GOLDEN, FRAMES, random.Random(9000))
    frames = [frame for frame in frames if not records_an_id(golden_world(), frame)]
    world = replace(golden_world(), has_earlier_connections=False)
    frames = [frame for frame in frames if not may_reopen_a_port(world, frame)]
    frames.sort(key=partial(records_a_syn, world))  # The model keeps no such record.
    verdicts = [run(world, frame)[0] for frame in frames]
    expected = Counter(verdicts)
    assert len(expected) > len(VERDICTS) // 2, "the frames are not odd enough"
    link.host.set_agent(True)
    plane = link.host.plane
    before = plane.reports.statistics()
    for start, due in bursts(frames, verdicts):
        link.host.forget_segments()
        link.host.forget_misses()
        link.far.send(*frames[start:due])
        wait_for(
            lambda due=due: plane.reports.statistics().since(before).frames >= due,
            f"{due} frames end",
        )
        while link.far.receive(0.0):
            """Drains the returned frames, to free the ring for the next burst."""
    risen = plane.reports.statistics().since(before)
    found = Counter({name: risen[name] for name in VERDICTS if risen[name]})
    assert by_kind(found) == by_kind(expected)
    assert risen.frames == len(frames)
    assert (
        0
        < risen.handed_over
        <= sum(expected[name] for name in (*HANDED_OVER, "too_big", "too_big_answered"))
    )
