# SPDX-License-Identifier: BSD-2-Clause
"""Runs the C tests of the frame and record code under the sanitizers."""

from pathlib import Path

import pytest

from tests import c_programs
from tests.c_programs import CODEC, FORWARD, TABLE

PROGRAMS = {
    "test_template": (),
    "test_hash": (),
    "test_checksum": (),
    "test_quic_lb": (),
    "test_forward": FORWARD,
    "test_too_big": FORWARD,
    "test_fragmenting": FORWARD,
    "test_forward_mutated": FORWARD,
    "test_forward_layouts": FORWARD,
    "test_plain_frames": (*FORWARD, "forward/explain.c"),
    "test_xsk_loop": (*FORWARD, "loop/xsk_loop.c", "loop/xsk_loop_run.c"),
    "test_xsk_chain": (*FORWARD, "loop/xsk_loop.c", "loop/xsk_loop_run.c"),
    "test_forged_descriptors": ("loop/xsk_loop.c", "loop/xsk_loop_run.c"),
    "test_reconcile": (*CODEC, "records/reconcile.c"),
    "test_event_ring": ("io/event_ring.c",),
    "test_table": TABLE,
    "test_table_growth": TABLE,
    "test_codec": CODEC,
}


@pytest.mark.parametrize("compiler", ["gcc", pytest.param("clang", marks=pytest.mark.full)])
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.slow] * bool(sources))  # Those take long to compile.
        for name, sources in PROGRAMS.items()
    ],
)
def test_c_test_passes_under_asan_and_ubsan(name: str, compiler: str) -> None:
    program = c_programs.build(name, compiler, PROGRAMS[name])
    assert c_programs.run(program) == "ok\n"


@pytest.mark.full
@pytest.mark.needs("debian")
def test_plain_frames_pass_on_arm64() -> None:
    main, sources = c_programs.PROGRAMS / "test_plain_frames.c", PROGRAMS["test_plain_frames"]
    compiler = "aarch64-linux-gnu-gcc"
    program = c_programs.program(main, sources, compiler, c_programs.OPTIMIZED, "-static")
    assert c_programs.run(Path("qemu-aarch64-static"), str(program)) == "ok\n"
