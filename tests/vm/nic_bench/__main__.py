# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.vm.nic_bench` runs `bench nic` on the guest's NICs, and writes its result."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Final

from bench.harness import machine, result_file
from bench.harness.result_file import Result
from bench.nic import command
from tests.vm.machine import GuestError
from tests.vm.nic_bench import guest, host
from tools.needs import CannotRunError
from tools.paths import ROOT

ROUNDS: Final = 8  # The quartiles then leave out two rounds at each end.


def main() -> str | None:
    """Prints the table. It returns an error message if the guest cannot run, or a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--json", type=Path, default=ROOT / "bench" / "results" / "nic.json")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be 1 or more")
    described = machine.describe()
    try:
        kernel, rows = host.measure(arguments.rounds)
    except (CannotRunError, GuestError) as error:
        return f"the benchmark did not finish in the guest: {error}"
    command.show(rows)
    rows = [{**row, "emulated": True, "guest_kernel": kernel} for row in rows]
    line = f"python -m tests.vm.nic_bench --rounds {arguments.rounds}"
    result_file.write(arguments.json, Result(command.NAME, described, line, guest.SEED, rows))
    return None


if __name__ == "__main__":
    sys.exit(main())
