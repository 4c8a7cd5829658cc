# SPDX-License-Identifier: BSD-2-Clause
"""Runs `init`, `doctor` and `detach` on an agent's host, and returns their results."""

from __future__ import annotations

import subprocess
from typing import Any

from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.commands import run_command, start_command
from tests.kernel.namespaces import Namespace


def init(host: AgentHost) -> tuple[int, str]:
    words = ["init", "--folder", str(host.folder / "etc")]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    process = start_command(*words, namespace=host.namespace.name, **pipes)
    output = process.communicate(timeout=WAIT_TIMEOUT_S)[0]
    return process.returncode, output


def doctor(
    host: AgentHost, *words: str, through: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[str]:
    words = ("doctor", "--config", str(host.config), *words)
    return run_command(*words, namespace=host.namespace.name, through=through)


def lines(host: AgentHost, check: str, state: str, **how: Any) -> list[str]:
    """Runs `doctor`, and returns the lines of one check that have this state.

    Also asserts that the exit status is 0 or 1, and that standard error is empty.
    """
    done = doctor(host, **how)
    assert (done.returncode in (0, 1), done.stderr) == (True, ""), done.stderr
    assert ("problem " in done.stdout) == (done.returncode == 1), done.stdout
    return [line for line in done.stdout.splitlines() if line.startswith(f"{state:<8} {check}: ")]


def detach(host: AgentHost, namespace: Namespace | None = None) -> tuple[int, str, str]:
    """Runs `detach`, and returns its exit status, standard output and standard error."""
    where = namespace or host.namespace
    done = run_command("detach", "--config", str(host.config), namespace=where.name)
    return done.returncode, done.stdout, done.stderr
