# SPDX-License-Identifier: BSD-2-Clause
"""Tests the detection of device settings that prevent a driver from using native XDP."""

from __future__ import annotations

import errno
import mmap
from dataclasses import replace

import pytest

from pyxdp_gossip.linux.drivers.native_xdp import (
    LIMITS,
    QUEUE_FOR_EACH_CPU,
    obstacles,
    remedy,
    would_crash,
)
from pyxdp_gossip.linux.drivers.quirks import (
    RESETS_LINK,
    resets_link,
)
from pyxdp_gossip.linux.netlink import Link
from tests.unit.linux.driver_tables import rows_of


def link(driver: str, *, mtu: int = 1500, queues: int = 4, queues_max: int = 8) -> Link:
    return Link(2, "eth0", bytes(6), mtu, True, driver, queues, queues, queues_max)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mmap, "PAGESIZE", 4096)


@pytest.mark.parametrize(
    ("device", "commands"),
    [
        (link("ena", mtu=3498), ()),
        (link("ena", mtu=9001), ("ip link set dev eth0 mtu 3498",)),
        (link("ena", queues=8), ("ethtool -L eth0 combined 4",)),
        (
            link("ena", mtu=9001, queues=5),
            ("ip link set dev eth0 mtu 3498", "ethtool -L eth0 combined 4"),
        ),
        (link("gve", queues=5), ("ethtool -L eth0 rx 4 tx 4",)),
        (link("gve", queues=1, queues_max=1), ()),  # a single queue cannot be halved
        (link("ice", mtu=9000, queues=8), ()),
    ],
)
def test_setting_that_blocks_native_xdp_is_reported_with_its_command(
    device: Link, commands: tuple[str, ...]
) -> None:
    assert obstacles(device) == commands


def test_invisible_settings_are_advised_only_after_a_failed_attach() -> None:
    assert obstacles(link("mlx5_core", mtu=9000)) == ()
    assert remedy(link("mlx5_core")) == "ethtool -K eth0 lro off rx-gro-hw off"
    assert remedy(link("ena", mtu=9001)) == "ip link set dev eth0 mtu 3498"
    assert remedy(link("ice")) == ""


@pytest.mark.parametrize("driver", ["i40e", "ice"])
def test_mtu_limit_of_older_drivers_is_advised_only_after_a_failed_attach(driver: str) -> None:
    assert obstacles(link(driver, mtu=9000)) == ()
    assert remedy(link(driver, mtu=3047), errno.EINVAL) == "ip link set dev eth0 mtu 3046"


def test_mlx5_with_jumbo_frames_is_advised_to_turn_striding_off() -> None:
    """mlx5e_params_validate_xdp() refuses the program in Linux 6.1."""
    command = "ethtool --set-priv-flags eth0 rx_striding_rq off"
    assert remedy(link("mlx5_core", mtu=3499)).startswith(command)
    assert command not in remedy(link("mlx5_core", mtu=3498))


@pytest.mark.parametrize(
    ("driver", "is_lifted"),
    [("ena", True), ("hv_netvsc", True), ("mana", True), ("vmxnet3", True), ("gve", False)],
)
def test_large_pages_lift_the_mtu_limits_that_follow_from_the_page_size(
    monkeypatch: pytest.MonkeyPatch, driver: str, is_lifted: bool
) -> None:
    """See ENA_XDP_MAX_MTU, netvsc_xdp_set(), MANA_XDP_MTU_MAX and VMXNET3_XDP_MAX_MTU."""
    assert obstacles(link(driver, mtu=9000))
    monkeypatch.setattr(mmap, "PAGESIZE", 65536)
    assert (obstacles(link(driver, mtu=9000)) == ()) == is_lifted


def test_bond_gets_the_remedies_of_its_ports() -> None:
    """bond_xdp_set() fails with the error of the first port that refuses."""
    bond = replace(link("bond", mtu=9000), name="bond0")

    def ports(driver: str) -> list[Link]:
        return [replace(link(driver, mtu=9000), name=name) for name in ("eth0", "eth1")]

    assert remedy(bond, ports=ports("ixgbe")) == "ip link set dev bond0 mtu 3050"
    assert remedy(bond, errno.ENOMEM, ports("ice")).count("combined N") == 2
    assert "--set-priv-flags eth1" in remedy(bond, ports=ports("mlx5_core"))


@pytest.mark.parametrize("driver", QUEUE_FOR_EACH_CPU)
def test_enomem_is_explained_as_a_lack_of_queues(driver: str) -> None:
    found = remedy(link(driver), errno.ENOMEM)
    assert "sriov" not in found
    assert ("combined N" in found) == (driver != "ixgbe")


def test_documented_driver_limits_name_their_source() -> None:
    rows = rows_of(0)
    for driver, limits in LIMITS.items():
        assert limits.source in rows[driver].replace("`", "")
        assert str(limits.mtu or "") in rows[driver]


def test_documented_attach_behaviour_of_drivers_matches_the_code() -> None:
    rows = rows_of(1)
    assert {name for name, row in rows.items() if row.startswith(" down for up to")} == RESETS_LINK


def test_driver_that_resets_the_link_on_attach_is_reported() -> None:
    assert resets_link(link("ixgbe")).startswith("the link of eth0")
    assert resets_link(link("virtio_net")) == ""
    assert resets_link(link("igc"), "6.12.95+deb13-amd64")
    assert resets_link(link("igc"), "7.3.4+deb13-amd64") == ""


@pytest.mark.parametrize(
    ("used", "most", "advised"), [(4, 4, 0), (8, 8, 4), (12, 16, 0), (13, 16, 12), (2, 4, 0)]
)
def test_virtio_with_more_queues_than_cpus_needs_a_spare_one_for_each(
    used: int, most: int, advised: int
) -> None:
    device = replace(link("virtio_net"), rx_queues=used, max_queues=most)
    why = would_crash([device], cpus=4)
    assert why.endswith(f"combined {advised}") if advised else why == ""
    assert would_crash([replace(device, kind="ena")], cpus=4) == ""
