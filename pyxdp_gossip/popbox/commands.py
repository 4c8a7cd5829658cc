# SPDX-License-Identifier: BSD-2-Clause
"""Runs short commands for the box in parallel, and turns a failure into a one-line error."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass

from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError

PACKAGES = {
    "ip": "iproute2",
    "bridge": "iproute2",
    "tc": "iproute2",
    "nsenter": "util-linux",
    "ethtool": "ethtool",
    "nginx": "nginx-light",
    "haproxy": "haproxy",
    "bird": "bird2",
    "birdc": "bird2",
}
"""Maps each program to the Debian package that provides it."""


@dataclass(frozen=True, slots=True)
class Step:
    """One command to run, with its purpose (`what`), its arguments and its standard input."""

    what: str
    argv: Sequence[str]
    stdin: str = ""


def environment() -> dict[str, str]:
    """Returns this process's environment, with the system directories in PATH and LC_ALL=C."""
    path = os.environ.get("PATH", "")
    return {**os.environ, "PATH": f"{path}:/usr/sbin:/sbin:/usr/bin:/bin", "LC_ALL": "C"}


def require_programs(*programs: str) -> None:
    """Raises BoxError, naming the Debian packages, if a program is not installed."""
    path = environment()["PATH"]
    missing = [program for program in programs if shutil.which(program, path=path) is None]
    if missing:
        packages = " ".join(sorted({PACKAGES[program] for program in missing}))
        raise BoxError(f"{', '.join(missing)} not found; run: apt-get install {packages}")


def in_namespace(name: str) -> list[str]:
    """Returns a command prefix that enters a network namespace, but no other kind of namespace."""
    return ["nsenter", f"--net=/run/netns/{name}"]


def run_steps(steps: Sequence[Step]) -> list[str]:
    """Runs all steps in parallel and waits for all of them.

    Returns:
        The standard output of each step, in order.

    Raises:
        BoxError: A step failed. The message names the step and quotes its first error lines.
    """
    running = [
        subprocess.Popen(
            step.argv,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=environment(),
        )
        for step in steps
    ]
    outputs = []
    failures = []
    for step, process in zip(steps, running, strict=True):
        try:
            out, err = process.communicate(step.stdin, timeout=PATIENCE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            out, err = process.communicate()
            err = f"timed out after {PATIENCE_S:g} s"
        outputs.append(out)
        if process.returncode != 0:
            lines = [line for line in err.splitlines() if line.strip()] or ["no message"]
            failures.append(f"{step.what}: {'; '.join(lines[:2])}")
    if failures:
        raise BoxError(failures[0])
    return outputs


def run(what: str, argv: Sequence[str], stdin: str = "") -> str:
    """Runs one command like `run_steps`, and returns its standard output."""
    return run_steps([Step(what, argv, stdin)])[0]


def script_in(namespace: str, what: str, script: str) -> Step:
    """Returns a step that runs a shell script in a network namespace.

    The script stops at the first command that fails.
    """
    return Step(what, [*in_namespace(namespace), "sh", "-e", "-s"], script)
