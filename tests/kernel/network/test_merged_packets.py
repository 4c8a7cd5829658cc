# SPDX-License-Identifier: BSD-2-Clause
"""Tests the warning about GRO on a lower device, which merges strays before generic XDP runs."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pyxdp_gossip import netlink
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost, agent_host
from tests.kernel.host_commands import lines
from tests.kernel.namespaces import Namespace

MakeNamespace = Callable[[str], Namespace]


@pytest.fixture
def host(netns: MakeNamespace, tmp_path: Path) -> Iterator[AgentHost]:
    """Yields a host whose interface is a macvlan on low0, like a VLAN device on a NIC."""
    with agent_host(netns("a"), tmp_path) as made:
        made.namespace.ip("link add low0 type veth peer name out0")
        made.namespace.ip(f"link add {DEVICE} link low0 type macvlan mode bridge")
        for name in ("out0", "low0", DEVICE):
            made.namespace.ip(f"link set {name} up")
        made.namespace.ip(f"addr add {made.address}/24 dev {DEVICE}")
        yield made


def log_of_a_start(host: AgentHost) -> str:
    agent = host.start_synced()
    agent.send_signal(signal.SIGTERM)
    return agent.communicate(timeout=WAIT_TIMEOUT_S)[1]


@pytest.mark.full
def test_gro_remedy_is_in_the_log_and_in_doctor_until_it_is_applied(host: AgentHost) -> None:
    typed = "ethtool -K low0 gro off"
    host.namespace.exec("ethtool -K low0 gro on")
    assert typed in log_of_a_start(host)
    (line,) = lines(host, "offloads", "warning")
    assert line.endswith(f"; {typed}")
    host.namespace.exec(typed)
    assert "GRO merges" not in log_of_a_start(host)
    assert lines(host, "offloads", "warning") == []


def test_lowest_devices_are_found_below_a_stack_of_devices(netns: MakeNamespace) -> None:
    place = netns("l")
    for words in (
        "add br0 type bridge", "add a0 type veth peer name a1", "add b0 type veth peer name b1",
        "set a0 master br0", "set b0 master br0", "add mac0 link br0 type macvlan",
    ):  # fmt: skip
        place.ip(f"link {words}")

    def below(name: str) -> list[str]:
        return netlink.lowest_devices(netlink.link(name).index)

    assert place.run(below, "mac0") == place.run(below, "br0") == ["a0", "b0"]
    assert place.run(below, "a0") == place.run(below, "lo") == []
