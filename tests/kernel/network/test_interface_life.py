# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent and its host survive an interface that goes down or is recreated."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.kernel.agent_host import DEVICE, EVERYTHING, AgentHost, agent_host
from tests.kernel.cases import full
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

MakeNamespace = Callable[[str], Namespace]

FORWARDING = {"xsk": "copy", "xdp": "xdp"}


@pytest.fixture(params=["xsk", full("xdp")])
def host(
    netns: MakeNamespace, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[AgentHost]:
    """Yields a host with a link to another namespace, configured for each plane in turn."""
    with agent_host(netns("a"), tmp_path) as made:
        made.connect(netns("b"))
        made.configure({"dataplane": {"plane": request.param}, "gossip": {"preset": "loopback"}})
        made.plane = request.param
        yield made


def recreate_interface(host: AgentHost, far: Namespace) -> None:
    """Creates the interface again, with the same name but without its address."""
    host.namespace.ip(f"link add {DEVICE} type veth peer name {DEVICE} netns {far.name}")
    host.namespace.ip(f"link set {DEVICE} up")
    far.ip(f"link set {DEVICE} up")


def wait_interface(host: AgentHost, agent: subprocess.Popen[str], state: str) -> None:
    """Waits until the agent reports this state for its interface."""
    wait_for(lambda: host.counters(agent)["interface"] == state, f"the interface to be {state}")


def test_link_flap_is_reported_and_changes_nothing(host: AgentHost) -> None:
    agent = host.start_synced()
    link = host.xdp_link()
    for state in ("down", "up", "down", "up"):
        host.namespace.ip(f"link set {DEVICE} {state}")
        wait_interface(host, agent, state)
    found = host.counters(agent)
    assert (found["attached"], found["mode"]) == ("native", FORWARDING[host.plane])
    assert (found["interface_downs"], found["interface_lost"]) == (2, 0)
    assert (host.xdp_link(), host.attached()) == (link, EVERYTHING)
    host.stop(agent)
    assert host.attached() == []


def test_recreated_interface_is_used_again_once_it_has_its_address(
    host: AgentHost, netns: MakeNamespace
) -> None:
    agent = host.start_synced()
    for _ in range(2):
        host.namespace.ip(f"link del {DEVICE}")
        wait_interface(host, agent, "gone")
        assert host.ready.exists(), "its sessions live on: the host is still synced"
        recreate_interface(host, netns("new"))
        assert host.counters(agent)["interface"] == "gone", "no host could answer it yet"
        assert host.xdp_program() is None
        host.namespace.ip(f"addr add {host.address}/24 dev {DEVICE}")
        wait_interface(host, agent, "up")
        wait_for(lambda: host.attached() == EVERYTHING, "everything to be attached again")
        assert host.counters(agent)["mode"] == FORWARDING[host.plane]
    host.stop(agent)
    assert host.attached() == []


def test_agent_without_its_interface_stops_cleanly(host: AgentHost) -> None:
    agent = host.start_synced()
    host.namespace.ip(f"link del {DEVICE}")
    wait_interface(host, agent, "gone")
    host.stop(agent)
    assert host.attached() == []


def test_hosts_find_each_other_again_after_the_interface_is_recreated(
    host: AgentHost, netns: MakeNamespace, tmp_path: Path
) -> None:
    with agent_host(netns("far"), tmp_path, 2) as other:
        host.namespace.ip(f"link del {DEVICE}")
        host.connect(other.namespace)
        other.namespace.ip(f"addr add {other.address}/24 dev {DEVICE}")
        other.configure({"gossip": {"preset": "loopback"}})
        agents = [host.start_synced(), other.start_synced()]

        def states() -> list[str | None]:
            one, two = (
                a.counters(p)["members"] for a, p in zip((host, other), agents, strict=True)
            )
            return [one.get("2"), two.get("1")]

        wait_for(lambda: states() == ["alive", "alive"], "both to know each other")
        host.namespace.ip(f"link del {DEVICE}")  # This deletes the veth peer too.
        wait_for(lambda: states() == ["dead", "dead"], "both to miss each other")
        host.connect(other.namespace)
        other.namespace.ip(f"addr add {other.address}/24 dev {DEVICE}")
        wait_for(lambda: states() == ["alive", "alive"], "both to find each other again")
        for member, process in zip((host, other), agents, strict=True):
            assert member.attached() == EVERYTHING
            member.stop(process)
            assert member.attached() == []
