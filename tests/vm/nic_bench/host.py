# SPDX-License-Identifier: BSD-2-Clause
"""Boots a guest with virtio-net and igb, and collects the rows of `bench nic` from it."""

from __future__ import annotations

import compileall
import json
from pathlib import Path
from typing import Any, Final

from bench.harness import programs
from bench.harness.result_file import Row
from tests.vm import image
from tests.vm.machine import GuestError, Machine, bench_nics
from tools import debian_packages
from tools.paths import ROOT

MODULES: Final = ("virtio_pci", "virtio_net", "igb", "sch_ingress", "cls_bpf")
PROGRAMS: Final = ("sh", "env", "taskset", "ip", "tc", "ethtool", "sysctl", "nsenter")
TIMEOUT_S: Final = 7200


def images(parts: debian_packages.Parts) -> list[Path]:
    """Compiles what the benchmark needs, because a guest has no compiler, and builds the image."""
    programs.compiled("traffic")
    programs.xsk_sender()
    trees = [ROOT / "bench", ROOT / "tests" / "vm"]
    for tree in trees:
        compileall.compile_dir(tree, quiet=1)
    files = [programs.forwarder(), *Path("/usr/lib").glob("*/bpf/*.o")]
    return image.build_product(parts, MODULES, PROGRAMS, files, trees, ["rich"])


def measure(rounds: int) -> tuple[str, list[Row]]:
    """Returns the guest's kernel release, and the rows of each driver.

    Raises:
        CannotRunError: This machine cannot run the guest.
        GuestError: The benchmark has failed, has not restored a port, or has upset the kernel.
    """
    parts = debian_packages.parts(debian_packages.NICS)
    arguments = ["-u", "-m", "tests.vm.nic_bench.guest", str(rounds)]
    job = {"arguments": arguments, "folder": str(ROOT), "environment": {}, "sends_output": True}
    with Machine(parts, images(parts), job, bench_nics(), name="nic-bench") as machine:
        kernel, rows, output = "", [], ""
        for message in machine.messages(TIMEOUT_S):
            kernel, line = message.get("kernel", kernel), message.get("line", "")
            if line.startswith("{"):
                rows += _rows_of(json.loads(line))
            else:
                output += line
            if message.get("code"):
                raise GuestError(output)
    return kernel, rows


def _rows_of(found: dict[str, Any]) -> list[Row]:
    rows: list[Row] = found["rows"]
    faults = [f"{row['forwarder']}: {row['note']}" for row in rows if "note" in row]
    faults += found["kernel_errors"][:1]
    if not found["is_restored"]:
        faults.append("a port was not restored")
    if faults:
        raise GuestError(f"{rows[0]['driver']}: {'; '.join(faults)}")
    return rows
