# SPDX-License-Identifier: BSD-2-Clause
"""Tests the feature report with recorded replies of the kernel about network devices."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyxdp_gossip.capabilities.kernel_probes import PROBES, ProbeResult
from pyxdp_gossip.capabilities.report import DeviceFacts, Features, features_of
from pyxdp_gossip.linux.bpf.privileges import effective_capabilities
from pyxdp_gossip.linux.drivers.kernel_support import needed_for
from pyxdp_gossip.linux.drivers.quirks import release
from pyxdp_gossip.linux.netlink.device import AttachedProgram, NetdevFeatures, parse_netdev_features

# Replies of Linux 6.18 to NETDEV_CMD_DEV_GET, starting at the nlmsghdr.
LOOPBACK = bytes.fromhex(
    "400000001400000001000000ba060000" "01010000" "0800010001000000"
    "0c0003000000000000000000" "0c0005000000000000000000" "0c0006000000000000000000"
)  # fmt: skip
VETH = bytes.fromhex(
    "400000001400000001000000ba060000" "01010000" "0800010002000000"
    "0c0003002300000000000000" "0c0005000700000000000000" "0c0006000000000000000000"
)  # fmt: skip
# A reply without the attributes that Linux 6.3 does not report.
OLD = bytes.fromhex("280000001400000001000000ba060000" "01010000" "0800010002000000"
                    "0c0003002300000000000000")  # fmt: skip

ALL_YES: dict[str, ProbeResult] = dict.fromkeys(PROBES, True)
FACTS = DeviceFacts(
    interface="eth0", driver="ice", kernel="6.18.44", rx_queues=4, multicast=True,
    attached=None, netdev=NetdevFeatures(xdp=127, zero_copy_buffers=8, rx_metadata=7, xsk=0),
    napi=[],
)  # fmt: skip


def report_for(facts: DeviceFacts) -> Features:
    return features_of(facts, ALL_YES)


def state(found: Features) -> dict[str, str]:
    return {feature.name: feature.state for feature in found.all}


def test_recorded_netdev_replies_are_parsed() -> None:
    assert parse_netdev_features(LOOPBACK) == NetdevFeatures(0, None, 0, 0)
    assert parse_netdev_features(VETH) == NetdevFeatures(35, None, 7, 0)
    assert parse_netdev_features(OLD) == NetdevFeatures(35, None, None, None)


def test_a_veth_has_native_xdp_and_no_zero_copy() -> None:
    found = report_for(replace(FACTS, driver="veth", netdev=parse_netdev_features(VETH)))
    assert state(found) | {
        "native-xdp": "yes", "af-xdp-zero-copy": "no", "multi-buffer": "yes", "redirect": "yes",
        "ndo-xdp-xmit": "no", "rx-timestamp": "yes", "rx-vlan": "yes", "hardware-offload": "no",
    } == state(found)  # fmt: skip
    assert "mlx5_core" in found["af-xdp-zero-copy"].needs
    assert (found.auto, found.auto_because) == ("copy", "the driver has no zero-copy")


def test_feature_that_the_kernel_does_not_report_is_unknown() -> None:
    found = report_for(replace(FACTS, netdev=parse_netdev_features(OLD)))
    assert str(found["rx-hash"]) == "could not tell: Linux before 6.7 does not report this"
    found = report_for(replace(FACTS, netdev="Linux before 6.3 does not tell"))
    assert state(found)["native-xdp"] == state(found)["af-xdp-zero-copy"] == "unknown"
    assert found.auto == ""


def test_an_attached_program_shows_native_xdp_on_any_kernel() -> None:
    found = report_for(replace(FACTS, netdev="not told", attached=AttachedProgram("native", 7)))
    assert found["native-xdp"].state == "yes"


@pytest.mark.parametrize(("bound", "said"), [(True, "yes"), (False, "no"), (None, "yes")])
def test_bind_result_overrides_the_features_that_the_driver_reports(
    bound: ProbeResult, said: str
) -> None:
    found = report_for(replace(FACTS, bound=bound))
    assert found["af-xdp-zero-copy"].state == said


@pytest.mark.parametrize("driver", ["ice", "mlx5_core", "virtio_net"])
def test_auto_is_copy_mode_although_the_driver_has_zero_copy(driver: str) -> None:
    found = report_for(replace(FACTS, driver=driver))
    assert found["af-xdp-zero-copy"].state == "yes"
    assert found.auto == "copy"
    assert driver in found.auto_because


@pytest.mark.parametrize(
    ("kernel", "netdev", "needs", "because"),
    [
        ("6.1.0", "not told", "the gve driver of Linux 6.4 or newer", "has no native XDP"),
        ("5.14.0-570.el9", NetdevFeatures(xdp=0), "queue format GQI-QPL", "has no native XDP"),
        ("6.12.0", NetdevFeatures(xdp=0), "queue format GQI-QPL", "has no native XDP"),
        (
            "6.12.0",
            NetdevFeatures(xdp=11),
            "ethtool -L",
            "refuses native XDP with its current settings",
        ),
    ],
)
def test_gve_is_advised_to_halve_its_queues_only_if_that_helps(
    kernel: str, netdev: NetdevFeatures | str, needs: str, because: str
) -> None:
    """verify_xdp_configuration() refuses every other queue format."""
    command = "ethtool -L eth0 rx 4 tx 4"
    facts = replace(FACTS, driver="gve", kernel=kernel, netdev=netdev)
    found = report_for(replace(facts, obstacles=(command,), remedy=command))
    assert needs in found["native-xdp"].needs
    assert (found.auto, found.auto_because) == ("skb", f"the driver {because}")


def test_without_native_xdp_auto_is_generic() -> None:
    assert report_for(replace(FACTS, netdev=NetdevFeatures(xdp=0))).auto == "skb"


def test_setting_that_blocks_native_xdp_is_reported_with_its_fix() -> None:
    command = "ip link set dev eth0 mtu 3498"
    found = report_for(replace(FACTS, driver="ena", obstacles=(command,), remedy=command))
    assert str(found["native-xdp"]) == f"no: needs {command}"
    assert (found.auto, found.auto_because) == (
        "skb", "the driver refuses native XDP with its current settings"
    )  # fmt: skip


def test_a_missing_privilege_is_no_missing_feature() -> None:
    found = features_of(FACTS, ALL_YES | {"ring-buffer": "needs CAP_BPF", "sockops": False})
    assert str(found["ring-buffer"]) == "could not tell: needs CAP_BPF"
    assert str(found["sockops"]) == "no: needs Linux 4.13 with CONFIG_CGROUP_BPF"


def test_missing_feature_names_the_first_driver_that_has_it() -> None:
    assert "virtio_net driver of Linux 6.13 or newer" in needed_for("zero_copy", "virtio_net")
    assert "ice" in needed_for("zero_copy", "veth")
    assert needed_for("native", None) == "another driver"


@pytest.mark.parametrize(
    ("text", "number"), [("6.18.44-cloud", (6, 18)), ("6.1-rc3", (6, 1)), ("new", (0, 0))]
)
def test_kernel_release_is_compared_as_numbers(text: str, number: tuple[int, int]) -> None:
    assert release(text) == number


def test_effective_capabilities_are_read() -> None:
    assert effective_capabilities("Name:\tx\nCapEff:\t0000000000003000\n") == {12, 13}
    assert effective_capabilities("Name:\tx\n") == frozenset()
