# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the programs follow the kernel's clocks, and that a test can replace each read."""

from __future__ import annotations

from pyxdp_gossip.linux.bpf.libbpf import OBJECT_DIR
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import State
from tests.kernel.bpf_clock import CALLS, NO_OPS, code_sections
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.waiting import wait_for


def test_each_read_of_a_monotonic_clock_can_be_replaced() -> None:
    objects = [path.read_bytes() for path in OBJECT_DIR.glob("*.bpf.o")]
    code = b"".join(elf[section] for elf in objects for section in code_sections(elf))
    for call in CALLS:
        calls, replaceable = code.count(call), code.count(call + NO_OPS)
        assert calls == replaceable > 0, "use csrc/bpf/lib/clock.h"


def test_cached_clock_advances_with_the_kernels(host: HostUnderTest) -> None:
    host.remembers_segments = True
    frame = bytes(ethernet() / ip(4) / tcp(State.OTHER, "PA") / b"data")
    first = host.run(frame)
    wait_for(lambda: host.run(frame) != first, "a retransmission on another path", poll_s=0.11)
