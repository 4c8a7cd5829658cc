# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts that communicate over IPv6, with tentative addresses and a link-local group."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.errors import HostError
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.cases import full
from tests.kernel.commands import run_command
from tests.kernel.nodes import Pair, hosts
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

__all__ = ["hosts"]


def status(host: AgentHost) -> dict[str, Any]:
    """Returns the agent's status, or an empty dict if the agent does not reply yet."""
    with suppress(HostError):
        found: dict[str, Any] = send_request(host.folder / "control.sock", "status")
        return found
    return {}


def has_met(host: AgentHost) -> bool:
    return any(member["state"] == "alive" for member in status(host).get("members", ()))


@pytest.mark.parametrize("group", ["ff02::7:1", full("ff05::7:1")])
def test_hosts_start_without_a_link_and_meet_once_it_is_there(hosts: Pair, group: str) -> None:
    """As at boot, an address stays tentative until the link is up and no other host has it."""
    for number, host in enumerate(hosts, 1):
        host.namespace.ip(f"link set {DEVICE} down")
        host.namespace.ip(f"addr add fd00::{number}/64 dev {DEVICE}")
        host.configure({"gossip": {"group": f"[{group}]:7946"}})
    examined = run_command(
        "doctor", "--config", str(hosts[0].config), namespace=hosts[0].namespace.name
    )
    assert "[fd00::1]:6080 is free" in examined.stdout
    agents = [host.start() for host in hosts]
    for host in hosts:
        wait_for(
            lambda target=host: status(target).get("waits_for") == "its interface", "the agent"
        )
        assert not host.ready.exists()
    for host in hosts:
        host.namespace.ip(f"link set {DEVICE} up")
    for host in hosts:
        wait_for(lambda target=host: has_met(target) and target.ready.exists(), "the other host")
    for host, agent in zip(hosts, agents, strict=True):
        host.stop(agent)


@pytest.mark.full
def test_link_local_group_is_joined_again_on_a_recreated_interface(hosts: Pair) -> None:
    one, two = hosts
    for number, host in enumerate(hosts, 1):
        host.namespace.ip(f"addr add fd00::{number}/64 dev {DEVICE} nodad")
        host.configure({"gossip": {"group": "[ff02::7:1]:7946", "preset": "loopback"}})
    agents = [host.start_synced() for host in hosts]
    wait_for(lambda: has_met(one) and has_met(two), "each other")
    one.namespace.ip(f"link del {DEVICE}")
    wait_for(lambda: not has_met(one) and not has_met(two), "the silence")
    one.connect(two.namespace)
    for number, host in enumerate(hosts, 1):
        host.namespace.ip(f"addr add fd00::{number}/64 dev {DEVICE} nodad")
    wait_for(lambda: has_met(one) and has_met(two), "each other again")
    for host, agent in zip(hosts, agents, strict=True):
        host.stop(agent)
