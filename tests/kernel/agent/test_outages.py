# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent keeps running when its files and pipes are full, missing or blocked."""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.errors import HostError
from tests.kernel.agent_host import EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.agent_settings import UNIT_CAPABILITIES
from tests.kernel.cases import full
from tests.kernel.commands import run_command, start_command
from tests.kernel.namespaces import command
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]


@pytest.fixture
def run_folder(lone_agent: AgentHost) -> Iterator[AgentHost]:
    """Yields a host whose agent writes all of its files to a separate file system."""
    folder = lone_agent.folder / "run"
    folder.mkdir()
    command("mount", "-t", "tmpfs", "-o", "size=4k", "tmpfs", str(folder))
    lone_agent.ready = folder / "ready"
    lone_agent.configure({"control": {"socket": str(folder / "control.sock")}})
    yield lone_agent
    command("umount", str(folder))


def answers(control: Path) -> bool:
    """Returns whether an agent replies on this control socket.

    The file proves nothing: it exists before the agent listens, and a stale one refuses
    connections.
    """
    with suppress(HostError):
        return bool(send_request(control, "reload")["waits"] == [])
    return False


def test_agent_survives_a_read_only_run_folder(run_folder: AgentHost) -> None:
    host, folder = run_folder, str(run_folder.ready.parent)
    command("mount", "-o", "remount,ro", folder)
    agent = host.start()
    assert agent.stderr
    assert any("event='ready'" in line for line in agent.stderr)
    assert host.attached() == EVERYTHING
    command("mount", "-o", "remount,rw", folder)
    wait_for(host.ready.exists, "the ready file")
    control = host.ready.with_name("control.sock")
    wait_for(lambda: answers(control), "the control socket")
    command("mount", "-o", "remount,ro", folder)
    host.stop(agent)
    assert host.attached() == []


def test_drain_and_undrain_report_what_a_read_only_folder_keeps(run_folder: AgentHost) -> None:
    host, folder = run_folder, str(run_folder.ready.parent)

    def faults(mode: str, *words: str) -> list[str]:
        command("mount", "-o", f"remount,{mode}", folder)
        done = run_command(*words, "--config", str(host.config))
        assert done.returncode == bool(done.stderr), done.stderr
        return done.stderr.splitlines()

    agent = host.start()
    wait_for(host.ready.exists, "the ready file")
    wait_for(lambda: answers(host.ready.with_name("control.sock")), "the control socket")
    ready_file, drain_file = faults("ro", "drain", "--force", "--wait")
    assert "may still be announced: Read-only file system" in ready_file
    assert "a restart of the agent would end the drain" in drain_file
    # The file system is full, but an empty file stores the drain too.
    assert faults("rw", "drain", "--force") == []
    assert not host.ready.exists()
    assert faults("ro", "drain", "--force") == []
    (drain_file,) = faults("ro", "undrain")
    assert "would drain this host again" in drain_file
    assert faults("rw", "undrain") == []
    host.stop(agent)


def test_control_socket_replaced_by_a_stale_file_is_recreated(
    lone_agent: AgentHost,
) -> None:
    host, control = lone_agent, lone_agent.folder / "control.sock"
    with socket.socket(socket.AF_UNIX) as earlier:
        earlier.bind(str(control.with_name("backup")))
    agent = host.start_synced()
    control.with_name("backup").replace(control)
    wait_for(lambda: answers(control), "another socket")
    host.stop(agent)
    assert not control.exists()


@pytest.mark.parametrize("how", [full("full"), "gone", "stuck"])
def test_unwritable_log_neither_ends_nor_blocks_the_agent(lone_agent: AgentHost, how: str) -> None:
    host = lone_agent
    reader, writer = os.pipe()
    if how == "full":
        os.dup2(os.open("/dev/full", os.O_WRONLY), writer)
    elif how == "gone":
        os.close(reader)
    else:
        os.set_blocking(writer, False)
        while True:
            try:
                os.write(writer, bytes(4096))
            except BlockingIOError:
                break
        os.set_blocking(writer, True)
    words = ["run", "--config", str(host.config), "--ready-file", str(host.ready)]
    agent = start_command(*words, namespace=host.namespace.name, stderr=writer)
    host.processes.append(agent)
    wait_for(lambda: host.is_ready(agent), "the ready file")
    assert send_request(host.folder / "control.sock", "reload")["waits"] == []
    assert host.attached() == EVERYTHING
    agent.send_signal(signal.SIGTERM)
    assert agent.wait(WAIT_TIMEOUT_S) == 0
    assert host.attached() == []


def test_without_ipv6_in_the_kernel_the_agent_works(lone_agent: AgentHost) -> None:
    through = (sys.executable, "-m", "tests.kernel.without_family", str(socket.AF_INET6.value))
    lone_agent.stop(lone_agent.start_synced(through=through))
    assert lone_agent.attached() == []


def test_agent_works_with_a_low_soft_limit_on_descriptors(
    lone_agent: AgentHost,
) -> None:
    lone_agent.stop(lone_agent.start_synced(through=("prlimit", "--nofile=20:")))
    assert lone_agent.attached() == []


COVERED: Final = ("unshare", "--mount", "sh", "-c", 'mount -t bpf bpf /sys/fs/bpf; exec "$@"', "sh")


@pytest.mark.full
def test_killed_agents_programs_are_found_under_a_second_bpffs_mount(
    lone_agent: AgentHost,
) -> None:
    host = lone_agent
    first = host.start_synced()
    first.kill()
    first.wait()
    link = host.xdp_link()
    as_the_unit = (
        *COVERED,
        "setpriv",
        f"--bounding-set=-all,{UNIT_CAPABILITIES}",
        "--inh-caps=-all",
    )
    assert "`pyxdp-gossip detach --config FILE` as root" in host.refusal(through=as_the_unit)
    second = host.start_synced(through=COVERED)
    assert host.xdp_link() == link, "its program took the old one's place"
    second.kill()
    second.wait()
    detached = run_command(
        "detach", "--config", str(host.config), namespace=host.namespace.name, through=COVERED
    )
    assert detached.stdout.startswith("removed: the XDP program, ")
    assert host.attached() == ["pins"], "those below, which nobody can reach"
