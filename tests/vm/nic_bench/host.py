# SPDX-License-Identifier: BSD-2-Clause
"""Boots a guest with virtio-net and igb, and collects the rows of `bench nic` from it."""

from __future__ import annotations

import compileall
import json
from pathlib import Path
from typing import Final

from bench.harness import programs
from bench.harness.result_file import Row
from bench.veth.forwarders import no_testpmd
from tests.vm import image
from tests.vm.machine import GuestError, Machine, bench_nics
from tools import debian_packages
from tools.paths import ROOT

MODULES: Final = ("virtio_pci", "virtio_net", "igb", "sch_ingress", "cls_bpf")
PROGRAMS: Final = ("sh", "env", "taskset", "ip", "tc", "ethtool", "sysctl", "nsenter")
# testpmd loads every driver in its folder, so the guest gets only these.
DPDK_DRIVERS: Final = ("bus_vdev", "mempool_ring", "net_af_xdp")
TIMEOUT_S: Final = 7200


def images(parts: debian_packages.Parts) -> list[Path]:
    """Compiles what the benchmark needs, because a guest has no compiler, and builds the image."""
    programs.compiled("traffic")
    programs.xsk_sender()
    trees = [ROOT / "bench", ROOT / "tests" / "vm"]
    for tree in trees:
        compileall.compile_dir(tree, quiet=1)
    libraries = Path("/usr/lib")
    files = [programs.forwarder(), *libraries.glob("*/bpf/*.o")]
    for name in DPDK_DRIVERS:
        files += libraries.glob(f"*/dpdk/pmds-*/librte_{name}.so*")
    tools = PROGRAMS if no_testpmd() else (*PROGRAMS, "dpdk-testpmd")
    return image.build_product(parts, MODULES, tools, files, trees, ["rich"])


def measure(rounds: int) -> tuple[str, list[Row]]:
    """Returns the guest's kernel release, and the rows of both drivers.

    Raises:
        CannotRunError: This machine cannot run the guest.
        GuestError: The benchmark has failed, has not restored a port, or has upset the kernel.
    """
    parts = debian_packages.parts(debian_packages.NICS)
    arguments = ["-m", "tests.vm.nic_bench.guest", str(rounds)]
    job = {"arguments": arguments, "folder": str(ROOT), "environment": {}, "sends_output": True}
    with Machine(parts, images(parts), job, bench_nics(), name="nic-bench") as machine:
        booted, *output, ended = machine.messages(TIMEOUT_S)
    lines = [message["line"] for message in output]
    if ended["code"]:
        raise GuestError("".join(lines))
    rows = []
    for found in (json.loads(line) for line in lines if line.startswith("{")):
        if found["kernel_errors"] or not found["is_restored"]:
            raise GuestError(f"a port was not restored, or the kernel logged an error: {found}")
        rows += found["rows"]
    return booted["kernel"], rows
