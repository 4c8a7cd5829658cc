# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the forwarder and `explain` agree on arbitrary frames, also under sanitizers."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from pyxdp_gossip.forward.explanation import explain
from tests.examples import examples
from tests.unit.forward.explanation_check import agrees
from tests.unit.forward.golden_forwarding import golden_forwarder, rows_without_tunnel

FORWARDER = golden_forwarder(flood=False)
FRAMES = list({row.frame: None for row in rows_without_tunnel() if len(row.frame) < 400})
ETHERTYPES = [b"", b"\x08\x00", b"\x86\xdd", b"\x81\x00\x00\x05\x08\x00"]


def check_frame(frame: bytes) -> None:
    """Checks that the forwarder and `explain` give the same verdict and output for the frame."""
    ((verdict, output),) = FORWARDER.forward([frame])
    FORWARDER.fragments(frame)
    explanation = explain(frame, FORWARDER)
    assert agrees(explanation, verdict, output), frame.hex()


def test_every_truncation_of_every_golden_shape() -> None:
    shapes = {(len(frame), frame[12:24]): frame for frame in FRAMES}
    for frame in shapes.values():
        for end in range(len(frame) + 1):
            check_frame(frame[:end])


@settings(max_examples=examples(500))
@given(st.sampled_from(ETHERTYPES), st.binary(max_size=120))
def test_forwarder_and_explain_agree_on_random_bytes(ethertype: bytes, noise: bytes) -> None:
    check_frame(bytes(12) + ethertype + noise if ethertype else noise)


@settings(max_examples=examples(500))
@given(st.sampled_from(FRAMES), st.integers(0, 120), st.integers(0, 255), st.integers(0, 400))
def test_forwarder_and_explain_agree_on_mutated_golden_frames(
    frame: bytes, at: int, value: int, end: int
) -> None:
    changed = bytearray(frame)
    changed[at % len(frame)] = value
    check_frame(bytes(changed[:end]))
