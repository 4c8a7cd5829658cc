# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.servers` tests the Debian package and the image on whole emulated servers."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.servers import page, steps
from tests.servers.disks import WORK, make_image
from tests.servers.pop import Pop, booted
from tests.servers.systems import FIRST_DAY, SYSTEMS, Step
from tools.needs import CannotRunError


def play(name: str, chosen: Sequence[Step], package: Path) -> tuple[str, dict[Step, bool]]:
    """Boots a system's POP, and runs the steps until one fails. Returns the kernel and results."""
    system, logs = SYSTEMS[name], WORK / "logs" / name
    logs.mkdir(parents=True, exist_ok=True)
    images = [_container_disk()] if steps.container in chosen else []
    results = {}
    with booted(system.disk, system.disk.kernels()[system.kernel], logs, images) as pop:
        kernel = pop.plain.run("dpkg-query -W -f '${Package} ${Version}' linux-image-$(uname -r)")
        print(f"{name}: three servers run {kernel}", flush=True)
        for step in chosen:
            results[step] = _passes(name, step, pop, package)
            if not results[step]:
                _save_journals(pop)
                print(f"{name}: {logs} has the commands, consoles and journals", flush=True)
                break
    return kernel, results


def _passes(name: str, step: Step, pop: Pop, package: Path) -> bool:
    began, failure = time.monotonic(), ""
    try:
        step(pop, package)
    except (AssertionError, LookupError, ValueError, OSError, subprocess.SubprocessError) as error:
        failure = f"FAILED: {type(error).__name__}: {error}"
    elapsed_s = time.monotonic() - began
    print(f"{name}: {page.name_of(step)}, {elapsed_s:.0f} s: {failure or 'passed'}", flush=True)
    return not failure


def _save_journals(pop: Pop) -> None:
    for server in pop.servers:
        with suppress(AssertionError, subprocess.SubprocessError):  # The server is down.
            server.attempt("journalctl --no-hostname -b -n 300 -o short-precise")


def _container_disk() -> Path:
    """Returns a disk with the files of the image that `make image` built."""

    def buildah(*words: str) -> str:
        return subprocess.check_output(["buildah", *words], text=True).strip()

    image, container = WORK / "container", buildah("from", "--pull-never", "pyxdp-gossip")
    try:
        make_image(Path(buildah("mount", container)), image)
    finally:
        buildah("rm", container)
    return image


def _newest_package(architecture: str) -> Path:
    found = WORK.glob(f"packages/pyxdp-gossip_*_{architecture}.deb")
    if package := max(found, key=os.path.getmtime, default=None):
        return package
    raise CannotRunError(f"no package for {architecture} was built: use `make test-servers`")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("systems", nargs="+", choices=SYSTEMS)
    parser.add_argument(
        "--first-day", action="store_true", help="only install and remove the package"
    )
    parser.add_argument("--package", type=Path, help="test this package, such as an older one")
    parser.add_argument("--only-disks", action="store_true", help="build the disks, and boot none")
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("run it as root")
    outcomes: list[bool] = []
    for name in arguments.systems:
        system = SYSTEMS[name]
        try:
            system.disk.build()
            if arguments.only_disks:
                continue
            package = arguments.package or _newest_package(system.disk.architecture)
            chosen = FIRST_DAY if arguments.first_day else system.steps
            kernel, results = play(name, chosen, package.resolve(strict=True))
        except (CannotRunError, FileNotFoundError) as error:
            parser.exit(2, f"{name}: {error}\n")
        outcomes += results.values()
        if not (arguments.first_day or arguments.package):
            page.write(system, kernel, results)
    if outcomes:
        print(f"servers: {outcomes.count(True)} passed, {outcomes.count(False)} failed")
    return int(not all(outcomes))


if __name__ == "__main__":
    sys.exit(main())
