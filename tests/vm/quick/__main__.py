# SPDX-License-Identifier: BSD-2-Clause
"""Runs tests on Debian 12's kernel, in a guest that sees this machine's files.

They are the short ones, and the slow ones that are marked `linux61`.
Further arguments, such as folders, select the tests as they do for pytest.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Final

from tests.vm import image
from tests.vm.machine import GuestError, Machine
from tests.vm.quick.results import FAILED, Results
from tests.vm.quick.shared_root import MODULES, SHARE
from tools import debian_packages
from tools.needs import CannotRunError
from tools.paths import ROOT

NAME: Final = "linux61"
# An instruction takes a nanosecond, so timeouts keep their meaning however slow the emulation is.
# Idle time is not skipped, because the clock would then jump during each read from this machine.
# This old processor spares QEMU the emulation of AVX and of five levels of page tables.
HARDWARE: Final = ("-m", "6G", "-smp", "1", "-icount", "shift=0", "-cpu", "Westmere,+rdrand")
PYTEST: Final = (
    "-m pytest -p tests.vm.quick.reporter -p no:tests.pool.plugin -v --tb=short --color=no"
)
SELECTION: Final = "(linux61 or not slow) and not full"
LIMIT_S: Final = 48 * 3600


def collect(arguments: Sequence[str]) -> list[str]:
    """Returns the ids of the selected tests. This also caches their bytecode for the guest."""
    command = [sys.executable, "-m", "pytest", "--co", "-q", "-m", SELECTION]
    done = subprocess.run([*command, *arguments], cwd=ROOT, capture_output=True, text=True)
    if done.returncode:
        raise CannotRunError((done.stdout + done.stderr).strip())
    return done.stdout.partition("\n\n")[0].splitlines()


def first_of_each_file(nodeids: Sequence[str]) -> list[str]:
    by_file: dict[str, str] = {}
    for nodeid in nodeids:
        by_file.setdefault(nodeid.partition("::")[0], nodeid)
    return list(by_file.values())


def boot(nodeids: Sequence[str]) -> Machine:
    parts = debian_packages.oldest_generic_parts()
    print(f"booting {parts} for {len(nodeids):,} tests", flush=True)
    modules = parts.modules.parent
    if not (modules / "modules.dep.bin").exists():
        subprocess.run(["depmod", "-b", parts.kernel_tree, modules.name], check=True)
    images = image.build_product(parts, MODULES, ["mount"], trees=[ROOT / "tests/vm"])
    variables = {name: os.environ[name] for name in ("PATH", "EXAMPLES") if name in os.environ}
    command = [sys.executable, *PYTEST.split(), *nodeids]
    job = {
        "replaces_init": True,
        "arguments": ["-m", "tests.vm.quick.shared_root", str(modules), *command],
        "folder": str(ROOT),
        "environment": {"HOME": "/root", **variables},
    }
    return Machine(parts, images, job, ["-nic", "none"], name=NAME, hardware=[*HARDWARE, *SHARE])


def run(nodeids: Sequence[str], results: Results) -> None:
    """Records each result as it arrives.

    Raises:
        GuestError: the guest or its pytest ended before the last test did.
    """
    left = set(nodeids)
    with boot(nodeids) as machine:
        began = time.monotonic()
        for message in machine.messages(LIMIT_S):
            if message["kind"] == "result":
                left.discard(nodeid := message["nodeid"])
                results.add(nodeid, message["outcome"], time.monotonic() - began, message["why"])
            began = time.monotonic()
        if left:
            raise GuestError(f"pytest ended early:\n{machine.last_lines()}")


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.vm.quick", description=__doc__)
    parser.add_argument("--sample", action="store_true", help="take the first test of each file")
    parser.add_argument("--resume", action="store_true", help="leave out the tests that passed")
    options, selection = parser.parse_known_args()
    try:
        nodeids = collect(selection)
        if options.sample:
            nodeids = first_of_each_file(nodeids)
        results = Results(debian_packages.CACHE / f"{NAME}.txt", nodeids, resume=options.resume)
        try:
            if pending := results.not_passed():
                run(pending, results)
        finally:
            print(results)
    except (CannotRunError, GuestError) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    return int(FAILED in results.counts())


if __name__ == "__main__":
    sys.exit(main())
