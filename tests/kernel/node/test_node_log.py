# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a node logs only to where its program directs the log."""

from __future__ import annotations

import subprocess
import sys

import pytest

from pyxdp_gossip.dataplane.runtime.reports import ProgramReports
from pyxdp_gossip.errors import HostError
from tests.kernel import nodes
from tests.kernel.agent_host import AgentHost
from tests.kernel.cases import full

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts
host = nodes.host

PROGRAM = """
import logging, sys
import pyxdp_gossip as xg
{set_up}
with xg.Node(xg.Config.load(sys.argv[1]), log={log}) as node:
    node.wait_synced()
    print("data")
"""
TO_STDERR = 'logging.basicConfig(level="INFO", format="%(name)s: %(message)s")'


@pytest.mark.parametrize(
    ("set_up", "log", "name"),
    [
        ("", "None", None),
        (TO_STDERR, "None", "pyxdp_gossip"),
        full(TO_STDERR, 'logging.getLogger("proxy")', "proxy"),
    ],
)
def test_node_never_logs_to_standard_output(
    host: AgentHost, set_up: str, log: str, name: str | None
) -> None:
    command = [sys.executable, "-c", PROGRAM.format(set_up=set_up, log=log), str(host.config)]
    done = host.namespace.run(
        lambda: subprocess.run(command, capture_output=True, text=True, check=True)
    )
    assert done.stdout == "data\n"
    lines = done.stderr.splitlines()
    if name is None:
        assert lines == []
    else:
        assert f"{name}: synced host=1" in [line[: len(name) + 15] for line in lines]
        assert all(line.startswith(f"{name}: ") for line in lines)


def test_failure_to_list_tcp_sockets_is_logged_and_the_node_starts(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Sessions that were open before the start are then found through floods."""
    refused = "cannot read the TCP sockets (BPF iterator): Operation not permitted"

    def refuse(_plane: object) -> bytes:
        raise HostError(refused)

    monkeypatch.setattr(ProgramReports, "read_sockets", refuse)
    with nodes.running(host):
        assert caplog.text.count(refused) == 1
