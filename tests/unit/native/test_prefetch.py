# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the compiler keeps the prefetches for records and bursts.

gcc 12 considers a function that only prefetches to have no effect, and removes the calls to it. The
results stay correct, but records then enter the table three times more slowly.
"""

from __future__ import annotations

import re
import subprocess

import pytest

from pyxdp_gossip._native import core

PREFETCH = re.compile(r"\b(prefetch\w*|prfm)\b")  # x86-64, arm64
CALL = re.compile(r"\b(?:callq?|bl)\s.*<(xg_\w+)")
HEAD = re.compile(r"^[0-9a-f]+ <([\w.]+?)(@plt)?>:$")


@pytest.fixture(scope="module")
def functions() -> dict[str, list[str]]:
    """Maps each function of the extension module to its disassembled instructions."""
    argv = ["objdump", "-d", "--no-show-raw-insn", core.__file__]
    code = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    found: dict[str, list[str]] = {}
    name = ""
    for line in code.split("\n"):
        head = HEAD.match(line)
        name = head[1].split(".")[0] if head else name
        found.setdefault(name, []).append(line)
    return found


def prefetches(functions: dict[str, list[str]], name: str) -> int:
    """Counts the prefetch instructions in a function, and in the `xg_` functions that it calls."""
    lines = functions[name]
    called = {found[1] for line in lines if (found := CALL.search(line))}
    return sum(
        bool(PREFETCH.search(line))
        for function in {name, *called}
        for line in functions.get(function, ())
    )


# An IPv6 bucket and its cold data span three cache lines. For local events, the lines of the second
# bucket and one digest bucket are prefetched too. The same holds for received records, in one loop
# per address family, except that a burst's plan prefetches their first buckets. The loop
# prefetches the note of a later frame, and the line before it.
@pytest.mark.parametrize(
    ("way", "lines"),
    [
        *(("xg_apply", 8), ("absorb", 7), ("reconcile_sockets", 3), ("plan6_any", 4)),
        *(("finish6_any", 4), (("forward_run", "xg_xsk_loop_iterate"), 2)),
    ],
)
def test_records_and_bursts_are_prefetched(
    functions: dict[str, list[str]], way: str | tuple[str, ...], lines: int
) -> None:
    names = [name for name in functions if name.endswith(way)]
    assert max(prefetches(functions, name) for name in names) >= lines, names
