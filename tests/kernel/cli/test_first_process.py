# SPDX-License-Identifier: BSD-2-Clause
"""Tests that commands stop on a signal when they run as PID 1 of a container.

The kernel delivers to PID 1 only the signals that it handles or blocks. A pod that ignores them
takes half a minute to terminate.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.kernel.agent_host import AgentHost
from tests.kernel.namespaces import Namespace
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

DETACH = ROOT / "examples" / "kubernetes" / "detach.yaml"
# SIGHUP is the image's stop signal, and SIGTERM is the default of `docker stop`.
STOPS = (signal.SIGHUP, signal.SIGTERM)


@contextmanager
def first_process(
    network: Namespace, argv: list[str], **how: Any
) -> Iterator[tuple[subprocess.Popen[str], int]]:
    """Runs a command as PID 1 of a new PID namespace.

    Yields the `unshare` process, and the command's PID as seen from outside the namespace.
    """
    there = ["nsenter", f"--net=/run/netns/{network.name}"]
    command = [*there, "unshare", "--pid", "--fork", "--kill-child", *argv]
    outer: subprocess.Popen[str]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **how) as outer:
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children")
        wait_for(lambda: children.read_text().strip(), "the process")
        try:
            yield outer, int(children.read_text())
        finally:
            outer.kill()


@pytest.mark.parametrize("how", STOPS)
def test_exporter_stops_on_a_signal_as_pid_1(lone_agent: AgentHost, how: signal.Signals) -> None:
    lone_agent.configure({"metrics": {"listen": "0.0.0.0:9469"}})
    argv = [sys.executable, "-m", "pyxdp_gossip", "export", "--config", str(lone_agent.config)]
    with first_process(lone_agent.namespace, argv, cwd=ROOT) as (outer, process):
        assert outer.stderr
        assert outer.stderr.readline().startswith("http://0.0.0.0:9469")
        os.kill(process, how)
        assert outer.wait(WAIT_TIMEOUT_S) == 0


@pytest.mark.parametrize("how", STOPS)
def test_detach_pod_stops_on_a_signal_as_pid_1(
    far: Namespace, tmp_path: Path, how: signal.Signals
) -> None:
    (container,) = yaml.safe_load(DETACH.read_text())["spec"]["template"]["spec"]["containers"]
    detach = tmp_path / "pyxdp-gossip"
    detach.write_text("#!/bin/sh\necho taken off >&2\n")
    detach.chmod(0o755)
    path = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "NODE_NAME": "node-1"}
    with first_process(far, container["command"], env=path) as (outer, process):
        assert outer.stderr
        assert outer.stderr.readline() == "taken off\n"
        os.kill(process, how)
        assert outer.wait(WAIT_TIMEOUT_S) == 0


def test_exporter_starts_despite_a_typo_in_another_table(lone_agent: AgentHost) -> None:
    lone_agent.configure({"metrics": {"listen": "0.0.0.0:9000"}, "announce": {"tabel": 7946}})
    argv = [sys.executable, "-m", "pyxdp_gossip", "export", "--config", str(lone_agent.config)]
    with first_process(lone_agent.namespace, argv, cwd=ROOT) as (outer, _):
        assert outer.stderr
        assert "tabel" in outer.stderr.readline()
        assert outer.stderr.readline().startswith("http://0.0.0.0:9000")
