# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a node logs to where its program directs the log, and never fails silently."""

from __future__ import annotations

import subprocess
import sys

import pytest

from pyxdp_gossip.agent.dataplane.runtime.reports import ProgramReports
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
        # The test's host has no proxy, and a veth that loses packets.
        assert all(line.startswith(("packets lost ", "problem ")) for line in lines)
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


FAILING = """
import asyncio, contextlib, sys
import pyxdp_gossip as xg
from pyxdp_gossip.agent.agent import Agent
from pyxdp_gossip.agent.control.handlers import RequestHandlers

def fail(agent):
    raise OSError("it broke")

def use():
    Agent.run_once = fail
    node.wait()
    {then}

async def use_in_asyncio():
    async with node:
        use()

node = xg.Node(sys.argv[1])
if sys.argv[2] == "async with":
    asyncio.run(use_in_asyncio())
else:
    with node:
        use()
"""
CAUGHT = "with contextlib.suppress(OSError): "


@pytest.mark.parametrize(
    ("block", "then", "raised"),
    [
        ("with", "", "OSError: it broke"),
        ("async with", "", "OSError: it broke"),
        ("with", "raise KeyError(1)", "KeyError: 1"),
        full("async with", "raise KeyError(1)", "KeyError: 1"),
        ("with", "node.failure", None),
        ("with", CAUGHT + "node.members()", None),
        full("with", CAUGHT + "node.wait_synced()", None),
        # Another process gets this error, and the program does not.
        ("with", CAUGHT + "RequestHandlers(node, node._runner)({'do': 'status'})", "it broke"),
    ],
)
def test_failure_is_printed_and_reaches_the_program_once(
    host: AgentHost, block: str, then: str, raised: str | None
) -> None:
    command = [sys.executable, "-c", FAILING.format(then=then), str(host.config), block]
    done = host.namespace.run(
        lambda: subprocess.run(command, capture_output=True, text=True, check=False)
    )
    assert 'text="the node has stopped' in done.stderr
    assert done.returncode == (1 if raised else 0), done.stderr
    assert not raised or done.stderr.endswith(f"{raised}\n")
