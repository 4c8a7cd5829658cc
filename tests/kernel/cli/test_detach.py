# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `pyxdp-gossip detach` removes all that an agent left, but not while it runs."""

from __future__ import annotations

import shutil
import signal

import pytest

from tests.kernel.agent_host import DEVICE, EVERYTHING, AgentHost
from tests.kernel.cases import full
from tests.kernel.host_commands import detach
from tests.kernel.namespaces import Namespace, command
from tests.kernel.tc_programs import HAS_TCX
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

ALL = "removed: the XDP program, the sockops program, the tc filter, the group 239.192.7.2\n"


@pytest.fixture
def host(lone_agent: AgentHost) -> AgentHost:
    return lone_agent


@pytest.mark.parametrize("how", [signal.SIGKILL, full(signal.SIGHUP)])
def test_detach_removes_what_a_killed_or_stopped_agent_left(
    host: AgentHost, how: signal.Signals
) -> None:
    agent = host.start_synced()
    agent.send_signal(how)
    agent.communicate()
    assert host.attached() == EVERYTHING
    # The key file may already have been removed with the package.
    (host.folder / "gossip.key").unlink()
    assert detach(host) == (0, ALL, "")
    assert host.attached() == []
    assert detach(host) == (0, "nothing was attached\n", "")


def test_detach_with_a_broken_file_removes_only_its_own_agent(host: AgentHost) -> None:
    agent = host.start_synced()
    agent.kill()
    agent.communicate()
    broken = f"{host.config.read_text()}\nnot TOML\n"
    host.config.write_text(broken.replace(str(host.pins), str(host.pins.with_name("host-9"))))
    assert detach(host)[:2] == (0, "nothing was attached\n")
    assert host.attached() == EVERYTHING
    host.config.write_text(broken)
    status, output, warning = detach(host)
    assert (status, output) == (0, ALL)
    assert "not valid TOML" in warning
    assert host.attached() == []


def test_detach_finds_the_interface_of_the_default_route(host: AgentHost) -> None:
    host.namespace.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    host.configure({"host": {"interface": None}})
    agent = host.start_synced()
    agent.kill()
    agent.communicate()
    shutil.rmtree(host.pins)
    unpinned = "" if HAS_TCX else "the tc filter, "
    assert detach(host) == (0, f"removed: {unpinned}the group 239.192.7.2\n", "")


def test_detach_works_after_the_interface_was_deleted(host: AgentHost) -> None:
    agent = host.start_synced()
    agent.kill()
    agent.communicate()
    host.namespace.ip(f"link del {DEVICE}")
    pinned = ", the tc filter" if HAS_TCX else ""
    assert detach(host) == (0, f"removed: the XDP program, the sockops program{pinned}\n", "")
    assert host.attached() == []


def test_detach_is_refused_while_the_agent_runs(host: AgentHost) -> None:
    agent = host.start_synced()
    status, output, error = detach(host)
    assert (status, output) == (2, "")
    assert str(host.pins) in error
    assert "stop it first" in error
    assert host.attached() == EVERYTHING
    host.stop(agent)


def test_detach_is_refused_in_another_network_namespace(host: AgentHost, far: Namespace) -> None:
    agent = host.start_synced()
    agent.kill()
    agent.wait()
    status, _, error = detach(host, far)
    assert status == 2
    assert "another network namespace" in error
    assert host.attached() == EVERYTHING


def test_detach_releases_the_managed_neighbours_of_a_killed_agent(
    host: AgentHost, far: Namespace
) -> None:
    far.ip(f"addr add 10.8.0.12/24 dev {DEVICE}")
    host.namespace.ip(f"neigh add 10.8.0.12 dev {DEVICE} managed protocol 88")
    # This entry belongs to the operator.
    host.namespace.ip(f"neigh add 10.8.0.13 dev {DEVICE} managed")
    assert detach(host)[0] == 0
    shown = host.namespace.ip("neigh show").splitlines()
    assert [line.split()[0] for line in shown if "managed" in line] == ["10.8.0.13"]


def test_documented_manual_removal_leaves_nothing_attached(host: AgentHost) -> None:
    agent = host.start_synced()
    agent.kill()
    agent.wait()
    text = (ROOT / "docs/guide/operating.md").read_text().partition("## Emergency removal")[2]
    block = text.partition("by hand")[2].partition("```sh\n")[2].partition("```")[0]
    typed = [line.partition("#")[0].split() for line in block.splitlines()]
    names = {"/sys/fs/bpf/pyxdp-gossip/host-auto": str(host.pins), "eth0": DEVICE}
    assert len(typed) == 5
    host.namespace.ip(f"neigh add 10.8.0.12 dev {DEVICE} managed proto 88")
    for words in typed[:-1] if HAS_TCX else typed:
        here = ["nsenter", f"--net=/run/netns/{host.namespace.name}"]
        command(*here, *[names.get(word, word) for word in words])
    wait_for(lambda: host.attached() == [], "the programs' end")
    assert "managed" not in host.namespace.ip("neigh show nud all")
