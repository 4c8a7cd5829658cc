# SPDX-License-Identifier: BSD-2-Clause
"""Tests which stops of an agent or a Node leave the BPF programs attached."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from signal import SIGHUP, SIGINT, SIGTERM, Signals

import pytest

from pyxdp_gossip import MemberState, RemoteNode
from pyxdp_gossip.api.client import send_request
from tests.kernel import nodes
from tests.kernel.agent_host import EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.commands import run_command
from tests.kernel.nodes import QUIC4, Pair, assert_nothing_is_left, running, wait_for_state
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

hosts = nodes.hosts

PROGRAM = """
import asyncio, logging, signal, sys, time
import pyxdp_gossip as xg
logging.basicConfig(level="INFO")
signal.signal(signal.SIGINT, signal.default_int_handler)
node = xg.Node(sys.argv[1])
def end():
    while not node.members():
        time.sleep(0.01)
    exec(sys.argv[2])
def wait_for_stop():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    signal.pause()
async def serve():
    async with node:
        end()
        await asyncio.sleep(0)
"""
FORMS = {
    "with": "with node: end()",
    "async with": "asyncio.run(serve())",
    "exit": "node.start(); end()",
}
CTRL_C = "signal.raise_signal(signal.SIGINT)"
SIGTERM_AS_CTRL_C = (
    "signal.signal(signal.SIGTERM, signal.default_int_handler); signal.raise_signal(signal.SIGTERM)"
)


def start_beside(host: AgentHost, peer: str) -> subprocess.Popen[str]:
    """Starts the agent, and waits until the other host has a state."""
    agent = host.start_synced()
    wait_for_peer(host, peer)
    return agent


def wait_for_peer(host: AgentHost, state: str) -> None:
    def states() -> list[str]:
        status = send_request(host.folder / "control.sock", "status")
        return [member["state"] for member in status["members"]]

    wait_for(lambda: state in states(), f"the other host to be {state}", poll_s=0.1)


def test_sigterm_stays_attached_and_logs_the_command_that_detaches(hosts: Pair) -> None:
    host = hosts[0]
    with running(hosts[1]) as peer:
        agent = start_beside(host, "alive")
        agent.terminate()
        log = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
        assert (agent.returncode, host.attached(), host.ready.exists()) == (0, EVERYTHING, False)
        wait_for_state(peer, 1, MemberState.SILENT)
    [command] = re.findall(r"to remove them, run `pyxdp-gossip (.*?)`", log)
    assert run_command(*shlex.split(command), namespace=host.namespace.name).returncode == 0
    assert_nothing_is_left(host)


@pytest.mark.parametrize(
    ("on_stop", "how", "stays"),
    [(None, SIGINT, False), ("leave", SIGTERM, False), ("stay", SIGINT, True)],
)
def test_ctrl_c_detaches_and_on_stop_decides_if_it_is_set(
    hosts: Pair, on_stop: str | None, how: Signals, stays: bool
) -> None:
    host = hosts[0]
    nodes.configure(host, on_stop=on_stop)
    with running(hosts[1]):
        host.stop(start_beside(host, "alive"), how)
    assert host.attached() == (EVERYTHING if stays else [])


def test_leave_detaches_beside_another_host(hosts: Pair) -> None:
    host = hosts[0]
    with running(hosts[1]):
        agent = start_beside(host, "alive")
        assert run_command("leave", "--config", str(host.config)).returncode == 0
        agent.wait(WAIT_TIMEOUT_S)
    assert_nothing_is_left(host)


def test_host_that_is_alone_detaches(hosts: Pair) -> None:
    host = hosts[0]
    with running(host) as node:
        node.stop()
    assert_nothing_is_left(host)
    with running(hosts[1]):
        agent = start_beside(host, "alive")
    wait_for_peer(host, "left")
    host.stop(agent, SIGTERM)
    assert_nothing_is_left(host)


def test_sigterm_stays_while_no_other_agent_runs_and_during_a_start(hosts: Pair) -> None:
    host, other = hosts
    peer = other.start_synced()
    agent = start_beside(host, "alive")
    other.stop(peer, SIGTERM)
    wait_for_peer(host, "silent")
    host.stop(agent, SIGTERM)
    assert host.attached() == other.attached() == EVERYTHING

    # The signal is pending from the start, so the agent has only the peers that it has adopted.
    pending = "import os, signal as s, sys; s.pthread_sigmask(s.SIG_BLOCK, [s.SIGTERM]); "
    pending += "os.kill(os.getpid(), s.SIGTERM); os.execvp(sys.argv[1], sys.argv[1:])"
    agent = host.start(through=(sys.executable, "-c", pending))
    assert "SIGTERM: the programs stay attached" in agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert host.attached() == EVERYTHING


def test_sigterm_stays_while_the_other_host_is_cut_off(hosts: Pair) -> None:
    host, other = hosts
    peer = other.start_synced()
    agent = start_beside(host, "alive")
    other.stop(peer, SIGHUP)
    other.namespace.ip("link set xg0 down")
    wait_for_peer(host, "dead")
    host.stop(agent, SIGTERM)
    assert host.xdp_program() is not None


def test_programs_end_with_the_mount_namespace_that_has_their_pins(hosts: Pair) -> None:
    """This is a container that has mounted its own BPF file system."""
    host = hosts[0]
    mount = 'mount -t bpf bpf /sys/fs/bpf; exec "$@"'
    with running(hosts[1]) as peer:
        agent = host.start_synced(through=("unshare", "--mount", "sh", "-ec", mount, "sh"))
        wait_for_peer(host, "alive")
        host.stop(agent, SIGTERM)
        wait_for(lambda: host.xdp_program() is None, "the end of the XDP program")
        wait_for_state(peer, 1, MemberState.DEAD)
    done = run_command("detach", "--config", str(host.config), namespace=host.namespace.name)
    assert done.returncode == 0
    assert_nothing_is_left(host)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("end", "stays"),
    [("", True), ("1 / 0", True), (CTRL_C, False), (SIGTERM_AS_CTRL_C, True)],
    ids=["return", "exception", "Ctrl-C", "SIGTERM as KeyboardInterrupt"],
)
def test_node_stays_attached_unless_ctrl_c_ends_it(
    hosts: Pair, form: str, end: str, stays: bool
) -> None:
    host = hosts[0]
    argv = [sys.executable, "-c", PROGRAM + FORMS[form], str(host.config), end]
    with running(hosts[1]):
        log = host.namespace.run(
            lambda: subprocess.run(argv, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S)
        ).stderr
    assert host.attached() == (EVERYTHING if stays else []), log
    assert "attached" in log
    assert ("pyxdp-gossip detach" in log) == stays


@pytest.mark.parametrize("is_node", [True, False])
def test_default_stop_lets_no_peer_await_a_restart(hosts: Pair, is_node: bool) -> None:
    """A peer that has withdrawn in favour of this host would otherwise return only after 15 s."""
    host = hosts[0]
    nodes.configure(host, on_stop=None)
    with running(hosts[1]) as peer:
        words = ["-c", PROGRAM + FORMS["with"], host.config, "wait_for_stop()"]
        if not is_node:  # This agent has no ready file.
            words = ["-m", "pyxdp_gossip", "run", "--config", host.config]
        host.processes.append(
            agent := host.namespace.run(subprocess.Popen, [sys.executable, *words])
        )

        def last_report():
            return peer._runner.call(lambda agent: agent.core.members()[0].serving)

        wait_for_state(peer, 1, MemberState.ALIVE)
        assert not wait_for(last_report, "the first report").is_draining
        agent.terminate()
        wait_for_state(peer, 1, MemberState.SILENT)
        assert last_report().is_draining


def test_sigterm_leaves_if_the_programs_cannot_notice_the_servers_exit(hosts: Pair) -> None:
    nodes.configure(hosts[0], on_stop=None)
    with running(hosts[1]) as peer:
        agent = start_beside(hosts[0], "alive")
        with RemoteNode(hosts[0].config) as remote:
            remote.claim(QUIC4)
            wait_for(lambda: peer.owner(QUIC4) == 1, "the claim")
            agent.terminate()
            wait_for_state(peer, 1, MemberState.LEFT)


@pytest.mark.parametrize(("on_stop", "stays"), [(None, False), ("stay", True)])
def test_node_leaves_if_its_programs_cannot_notice_the_servers_exit(
    hosts: Pair, on_stop: str | None, stays: bool
) -> None:
    """The claimed session has no socket, like one of a server behind TPROXY."""
    nodes.configure(hosts[0], on_stop=on_stop)
    with nodes.both(hosts) as (one, two):
        one.claim(QUIC4)
        wait_for(lambda: two.owner(QUIC4) == 1, "the claim")
        one.stop()
        wait_for_state(two, 1, MemberState.SILENT if stays else MemberState.LEFT)
