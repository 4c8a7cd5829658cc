# SPDX-License-Identifier: BSD-2-Clause
"""Runs `bench nic` inside the guest, and prints one line of JSON for each driver.

Usage: `python -m tests.vm.nic_bench.guest ROUNDS`
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Final

from bench.nic import command
from bench.nic.ports import Port
from bench.nic.rounds import Effort
from tests.vm.kernel_log import KernelLog

SEED: Final = 1
SESSIONS: Final = 1 << 16  # A larger table would take long to fill.
WINDOW_S: Final = 1.0


def main(rounds: int) -> None:
    """Measures on both hubs of `bench_nics`, whose MAC addresses ascend."""
    paths = sorted(Path("/sys/class/net").glob("eth*/address"), key=Path.read_text)
    names = [path.parent.name for path in paths]
    for pair in (names[:2], names[2:]):
        log, before = KernelLog(), [Port.read(name) for name in pair]
        rows = command.run(pair[0], pair[1], SEED, Effort(rounds, WINDOW_S, SESSIONS))
        is_restored = [Port.read(name) for name in pair] == before
        print(json.dumps({"rows": rows, "is_restored": is_restored, "kernel_errors": log.errors()}))
        log.close()


if __name__ == "__main__":
    main(int(sys.argv[1]))
