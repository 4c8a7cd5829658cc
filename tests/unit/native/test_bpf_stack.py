# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program leaves stack space free for future changes, even on Linux 6.1.

The verifier of Linux 6.1 allows 512 bytes for all frames of a call chain together, and rounds each
frame up to 32 bytes (`check_max_stack_depth()` in kernel/bpf/verifier.c).
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.bpf_builds import FLAGS, WEAK_ORDER
from tests.c_programs import CSRC

pytestmark = pytest.mark.slow

STACK_BYTES, FRAME_ALIGNMENT = 512, 32
FREE_BYTES_MIN = 96


def frames_and_calls(folder: Path, *defines: str) -> tuple[dict[str, int], dict[str, set[str]]]:
    """Compiles the program as setup.py does, and returns each function's frame size and callees."""
    assembly = folder / "redirect.s"
    subprocess.run(
        [
            "clang", *FLAGS, *defines, "-fstack-usage", "-S", f"-I{CSRC}",
            CSRC / "bpf" / "redirect.bpf.c", "-o", assembly,
        ],
        check=True,
    )  # fmt: skip
    usage = re.findall(r":(\w+)\t(\d+)", assembly.with_suffix(".su").read_text())
    frames = {name: int(size) for name, size in usage}
    bodies = re.findall(r"^([a-z_]\w*):(.*?)^\.Lfunc_end", assembly.read_text(), re.M | re.S)
    calls = {name: set(re.findall(r"call (\w+)", body)) & frames.keys() for name, body in bodies}
    return frames, calls


@pytest.mark.parametrize(
    "defines",
    [[], pytest.param([WEAK_ORDER], marks=pytest.mark.full)],
    ids=["x86-64", "weak order"],
)
def test_deepest_call_chain_leaves_96_bytes_of_stack(tmp_path: Path, defines: list[str]) -> None:
    frames, calls = frames_and_calls(tmp_path, *defines)

    def deepest(name: str) -> tuple[int, list[str]]:
        rounded = -(-max(frames[name], 1) // FRAME_ALIGNMENT) * FRAME_ALIGNMENT
        depth, chain = max(map(deepest, calls[name]), default=(0, []))
        return rounded + depth, [f"{name}: {frames[name]}", *chain]

    depth, chain = deepest("xg_redirect")
    assert len(chain) > 2
    assert depth <= STACK_BYTES - FREE_BYTES_MIN, chain
