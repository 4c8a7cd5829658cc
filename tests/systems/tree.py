# SPDX-License-Identifier: BSD-2-Clause
"""Bootstraps Debian systems in folders, runs commands in them, and boots them with systemd."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyxdp_gossip.linux.bpf import mounts

ENTER = Path(__file__).with_name("enter.sh")
ENVIRONMENT = {
    "HOME": "/root",
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
    "PIP_CERT": "/etc/ssl/of-this-machine.crt",
}
NAMESPACES = ("--mount", "--pid", "--fork", "--kill-child")
BOOT_TIMEOUT_S = 60.0


class FailedError(Exception):
    """A command in a tree failed. The message contains the end of its output."""


def certificates() -> Path:
    """Returns this machine's CA bundle, which is needed if the machine uses a private mirror."""
    return Path(os.environ.get("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt"))


class Tree:
    """One Debian system in a folder. The output of all its commands is appended to `log`."""

    def __init__(self, place: Path, log: Path) -> None:
        self.place = place
        self.log = log

    @classmethod
    def make(cls, suite: str, place: Path, log: Path) -> Tree:
        """Bootstraps a minimal Debian system that has only what the README assumes."""
        tree = cls(place, log)
        place.parent.mkdir(parents=True, exist_ok=True)
        tree._log(["debootstrap", "--variant=minbase", suite, str(place)], 900)
        # The mirror may be a snapshot whose package lists have expired.
        snapshot = place / "etc/apt/apt.conf.d/50snapshot"
        snapshot.write_text('Acquire::Check-Valid-Until "false";\n')
        shutil.copy("/etc/resolv.conf", place / "etc/resolv.conf")
        tree.run("apt-get update && apt-get install -y --no-install-recommends ca-certificates")
        shutil.copy(certificates(), place / "etc/ssl/of-this-machine.crt")
        return tree

    def copy(self, name: str) -> Tree:
        """Copies this system to a sibling folder, and returns the copy."""
        place = self.place.with_name(name)
        subprocess.run(["cp", "-a", str(self.place), str(place)], check=True)
        return Tree(place, self.log)

    def run(self, script: str, timeout_s: float = 900) -> str:
        """Runs a shell script in the tree, using this machine's network, and returns its output.

        Raises:
            FailedError: the exit status is not 0.
        """
        command = ["unshare", *NAMESPACES, "bash", str(ENTER), str(self.place)]
        return self._log([*command, "bash", "-euc", script], timeout_s)

    def _log(self, command: list[str], timeout_s: float) -> str:
        with self.log.open("a") as log:
            print(f"\n$ {command[-1]}", file=log, flush=True)
            start = log.tell()
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT,
                env={**ENVIRONMENT}, timeout=timeout_s, check=False,
            )  # fmt: skip
        with self.log.open(errors="replace") as log:
            log.seek(start)
            output = log.read()
        if done.returncode:
            raise FailedError(f"{command[-1]}\n{output[-2000:]}")
        return output

    @contextmanager
    def booted(self) -> Iterator[Booted]:
        """Boots the system for the duration of the block, with its own network and cgroups."""
        cgroup = mounts.cgroup2_mount() / f"xg-system-{os.getpid()}"
        cgroup.mkdir()
        script = (
            f"echo $$ > {cgroup}/cgroup.procs; exec unshare {' '.join(NAMESPACES)} --cgroup --uts "
            '--ipc --net bash "$0" "$1" /lib/systemd/systemd --log-target=console'
        )
        with self.log.open("a") as log:
            outer = subprocess.Popen(
                ["bash", "-c", script, ENTER, self.place], stdin=subprocess.DEVNULL, stdout=log,
                stderr=subprocess.STDOUT, env={**ENVIRONMENT, "container": "other"},
            )  # fmt: skip
        try:
            yield Booted(self, self._init_of(outer))
        finally:
            outer.kill()  # Because of --kill-child, this also kills init and all its descendants.
            outer.wait()
            deadline = time.monotonic() + BOOT_TIMEOUT_S
            while cgroup.joinpath("cgroup.events").read_text().startswith("populated 1"):
                assert time.monotonic() < deadline, f"processes are left in {cgroup}"
                time.sleep(0.05)
            for folder in sorted(cgroup.rglob("*/"), key=lambda path: -len(path.parts)):
                folder.rmdir()
            cgroup.rmdir()

    def _init_of(self, outer: subprocess.Popen[bytes]) -> int:
        """Waits until systemd has finished booting, and returns its process id on this machine."""
        deadline = time.monotonic() + BOOT_TIMEOUT_S
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children")
        while time.monotonic() < deadline and outer.poll() is None:
            for child in children.read_text().split():
                probe = ["nsenter", "-t", child, "-a", "systemctl", "is-system-running", "--wait"]
                output = subprocess.run(probe, capture_output=True, text=True, check=False).stdout
                if output.strip() in ("running", "degraded"):
                    return int(child)
            time.sleep(0.2)
        raise FailedError(f"{self.place.name} did not boot; see {self.log}")


class Booted:
    """A system that has been booted and is running."""

    def __init__(self, tree: Tree, init: int) -> None:
        self._tree = tree
        self._init = init

    def run(self, script: str, timeout_s: float = 300) -> str:
        """Runs a script like `Tree.run`, but in the namespaces of the booted system."""
        enter = ["nsenter", "-t", str(self._init), "-a", "bash", "-euc", script]
        return self._tree._log(enter, timeout_s)
