# SPDX-License-Identifier: BSD-2-Clause
"""Tests what an agent logs about its predecessor's pins, and that it locks the pin folder."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

import pytest

from pyxdp_gossip.agent.dataplane.maps.pins import FolderLock
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import mounts
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.namespaces import Namespace

pytestmark = pytest.mark.slow

Maker = Callable[[str], Namespace]


def start_and_kill(host: AgentHost) -> None:
    """Starts an agent and kills it, which leaves its programs and pins in place."""
    process = host.start_synced()
    process.kill()
    process.communicate(timeout=WAIT_TIMEOUT_S)


def log_of_next(host: AgentHost) -> str:
    """Starts another agent, stops it, and returns its log."""
    process = host.start_synced()
    process.send_signal(signal.SIGTERM)
    log = process.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert process.returncode == 0
    assert host.attached() == []
    return str(log)


def test_agent_logs_one_line_when_it_adopts_the_maps(
    lone_agent: AgentHost,
) -> None:
    start_and_kill(lone_agent)
    assert (lone_agent.pins / "maps" / "stamp").exists()
    log = log_of_next(lone_agent)
    assert log.count("maps adopted") == 1
    assert "maps rebuilt" not in log
    assert "maps" not in log_of_next(lone_agent), "a clean stop leaves nothing to adopt"


@pytest.mark.full
def test_agent_logs_why_it_rebuilds_the_maps(lone_agent: AgentHost) -> None:
    start_and_kill(lone_agent)
    lone_agent.configure({"table": {"sessions_v4": 100_000}})
    log = log_of_next(lone_agent)
    assert log.count("maps rebuilt") == 1
    assert "the size of the session table changed" in log
    assert "maps adopted" not in log


def test_second_agent_on_the_same_pin_folder_is_refused(lone_agent: AgentHost) -> None:
    first = lone_agent.start_synced()
    program = lone_agent.called_program()
    refusal = lone_agent.refusal()
    assert refusal.startswith("another agent")
    assert str(lone_agent.pins) in refusal
    assert "[dataplane] pins" in refusal
    assert lone_agent.called_program() == program
    lone_agent.stop(first)


def test_pin_folder_lock_ends_with_its_process_despite_a_forked_child(
    netns: Maker,
) -> None:
    folder = mounts.BPFFS / "pyxdp-gossip" / f"test-{os.getpid()}-lock"
    lock = FolderLock(folder)
    with pytest.raises(HostError, match="another agent"):
        FolderLock(folder)
    end, keep = os.pipe()
    started_read, started_write = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(keep)
        os.write(started_write, b"!")
        os.read(end, 1)  # Blocks until the parent closes the pipe.
        os._exit(0)
    os.close(end)
    os.read(started_read, 1)
    try:
        with pytest.raises(HostError, match="another agent"):
            # The child has closed its copy of the descriptor, but the parent has not.
            FolderLock(folder)
        lock.close_fd()  # The kernel does the same when the parent dies.
        second = FolderLock(folder)
        second.close()
        second.close()
        assert not folder.exists()
    finally:
        for descriptor in (keep, started_read, started_write):
            os.close(descriptor)
        assert os.waitpid(child, 0)[1] == 0
    FolderLock(folder).close()
