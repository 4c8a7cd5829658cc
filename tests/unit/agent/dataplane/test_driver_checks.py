# SPDX-License-Identifier: BSD-2-Clause
"""Tests the checks of `doctor` and the agent that depend on the driver, on described devices."""

from __future__ import annotations

import mmap
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from pyxdp_gossip.agent.dataplane.checks import host_settings
from pyxdp_gossip.agent.dataplane.checks.host_settings import CHECKS, SettingFault, Setup
from pyxdp_gossip.cli.doctor import network as doctor
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux.bpf import kfuncs
from pyxdp_gossip.linux.drivers import native_xdp
from pyxdp_gossip.linux.netlink import Link, interfaces
from pyxdp_gossip.session import Service


def link(driver: str, name: str = "eth0", mtu: int = 1500) -> Link:
    return Link(2, name, bytes(6), mtu, True, driver, 4, 4)


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Replaces the queries of the kernel with values that a test may change."""
    facts = SimpleNamespace(ports=[], flags={"rx_striding_rq": True})
    monkeypatch.setattr(host_settings, "running_release", lambda: (5, 14))
    monkeypatch.setattr(host_settings, "xdp_ports", lambda _: facts.ports)
    monkeypatch.setattr("pyxdp_gossip.linux.netlink.private_flags", lambda _: facts.flags)
    monkeypatch.setattr(mmap, "PAGESIZE", 4096)
    return facts


def faults(
    check: str,
    device: Link,
    attached: str = "native",
    *,
    pulls: bool = False,
    on_stop: str | None = None,
    **plane: str,
) -> list[SettingFault]:
    config = Config.lan(
        host_id=1, interface=device.name, services=[Service("198.51.100.1", 443, "tcp")],
        insecure=True, tables={"dataplane": plane},
    )  # fmt: skip
    config = replace(config, host=replace(config.host, on_stop=on_stop))
    uplink: Any = SimpleNamespace(name=device.name, link=device, device=device)
    [find] = [candidate.find for candidate in CHECKS if candidate.name == check]
    return list(find(Setup(uplink, attached, config, 4, (), pulls)))


@pytest.mark.parametrize(
    ("pulls", "mtu", "is_striding", "attached", "is_found"),
    [
        (False, 3499, True, "native", True),
        (False, 3498, True, "native", False),
        (False, 9000, False, "native", False),
        (False, 9000, True, "skb", False),
        (True, 9000, True, "native", False),
    ],
)
def test_mlx5_that_hides_the_headers_is_reported(
    host: SimpleNamespace,
    pulls: bool,
    mtu: int,
    is_striding: bool,
    attached: str,
    is_found: bool,
) -> None:
    """mlx5e_skb_from_cqe_mpwrq_nonlinear() gives the program an empty first buffer."""
    host.flags = {"rx_striding_rq": is_striding}
    found = faults("jumbo frames", link("mlx5_core", mtu=mtu), attached, pulls=pulls)
    command = "ethtool --set-priv-flags eth0 rx_striding_rq off"
    assert [fault.remedy for fault in found] == [command] * is_found


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize(
    ("has_kfunc", "auto", "states"),
    [(False, "copy", ["problem"]), (True, "copy", []), (False, "", [])],
)
def test_doctor_judges_hidden_headers_by_the_kfunc_and_the_predicted_mode(
    monkeypatch: pytest.MonkeyPatch, has_kfunc: bool, auto: str, states: list[str]
) -> None:
    device = link("mlx5_core", mtu=9000)
    monkeypatch.setattr(kfuncs, "can_pull_data", lambda: has_kfunc)
    monkeypatch.setattr(doctor, "Uplink", lambda _: Mock(link=device, device=device))
    monkeypatch.setattr(host_settings, "CHECKS", [c for c in CHECKS if c.name == "jumbo frames"])
    context = Mock(config=None, link=device, features=Mock(auto=auto))
    assert [finding.state for finding in doctor.settings(context)] == states


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize(
    ("driver", "mtu", "is_warned"),
    [("ixgbe", 1500, True), ("ixgbe", 9000, False), ("ice", 1500, False)],
)
def test_first_start_warns_of_the_link_resets_of_a_bonds_ports(
    monkeypatch: pytest.MonkeyPatch, driver: str, mtu: int, is_warned: bool
) -> None:
    """The interface is a VLAN on the bond. ixgbe refuses jumbo frames before it resets."""
    vlan = replace(link("vlan", "bond0.7", mtu), vlan=7, below="bond0")
    monkeypatch.setattr(interfaces, "link", lambda _: link("bond", "bond0", mtu))
    monkeypatch.setattr(
        native_xdp,
        "xdp_ports",
        lambda device: [link(driver, "port0", mtu)] * (device.kind == "bond"),
    )
    found = native_xdp.first_start_warnings(vlan)
    assert ["the link of port0 goes down" in fault for fault in found] == [True] * is_warned


@pytest.mark.parametrize(
    ("check", "driver", "mtu", "expected"),
    [
        ("driver", "i40e", 1500, "the link of port1"),
        ("jumbo frames", "mlx5_core", 9000, "--set-priv-flags port1"),
    ],
)
def test_ports_of_a_bond_are_checked(
    host: SimpleNamespace, check: str, driver: str, mtu: int, expected: str
) -> None:
    """bond_xdp_set() installs the program on each port."""
    host.ports = [link("veth", "port0", mtu), link(driver, "port1", mtu)]
    [found] = faults(check, link("bond", "bond0", mtu), on_stop="leave")
    assert expected in f"{found.text}; {found.remedy}"


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize("on_stop", [None, "stay", "leave"])
def test_link_resets_are_reported_only_if_a_restart_detaches(on_stop: str | None) -> None:
    assert bool(faults("driver", link("i40e"), on_stop=on_stop)) == (on_stop == "leave")


@pytest.mark.usefixtures("host")
def test_refused_zero_copy_is_reported_only_if_it_is_configured() -> None:
    [found] = faults("zero-copy", link("ixgbe"), mode="zero-copy")
    assert found.text.startswith("zero-copy mode is refused on eth0")
    assert faults("zero-copy", link("ixgbe")) == []
    assert faults("zero-copy", link("i40e"), mode="zero-copy") == []
