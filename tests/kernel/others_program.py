# SPDX-License-Identifier: BSD-2-Clause
"""Defines a foreign XDP program and tc filter, such as another tool would attach."""

from __future__ import annotations

import os
from pathlib import Path

from tests.kernel.namespaces import command

PASS_ALL = """
#include <linux/bpf.h>
__attribute__((section("xdp"), used)) int pass_all(struct xdp_md *context) { return XDP_PASS; }
char _license[] __attribute__((section("license"), used)) = "GPL";
"""
BPF_PROG_TYPE_SCHED_CLS = 3
# Another program's filter, which matches every packet.
OTHERS = "u32 match u32 0 0 classid 1:1"


def pass_all(folder: Path) -> Path:
    """Compiles a program that passes every packet, and returns its path. Its section is "xdp"."""
    source, target = folder / "pass.c", folder / "pass.o"
    source.write_text(PASS_ALL)
    headers = f"/usr/include/{os.uname().machine}-linux-gnu"
    clang = ("clang", "-target", "bpf", "-O2", "-g", "-idirafter", headers)
    command(*clang, "-c", str(source), "-o", str(target))
    return target
