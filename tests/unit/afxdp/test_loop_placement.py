# SPDX-License-Identifier: BSD-2-Clause
"""Tests the CPU, NUMA and busy polling settings of the AF_XDP loops, with errors and advice."""

from __future__ import annotations

import os
import re
import socket
from pathlib import Path

import pytest

from pyxdp_gossip.afxdp import affinity, busy_poll
from pyxdp_gossip.afxdp.umem import Umem
from pyxdp_gossip.errors import HostError


def node_table(folder: Path, nodes: int, device: str | None) -> Path:
    """Builds a fake sysfs with `nodes` NUMA nodes, and an interface eth7 on the node `device`."""
    for node in range(nodes):
        (folder / f"devices/system/node/node{node}").mkdir(parents=True)
    (folder / "devices/system/node/nodes_of_no_number").mkdir()
    (folder / "class/net/eth7/device").mkdir(parents=True)
    if device is not None:
        (folder / "class/net/eth7/device/numa_node").write_text(device)
    return folder


@pytest.mark.parametrize(
    ("nodes", "device", "node"),
    [
        (2, "1\n", 1), (4, "0\n", 0),
        (2, "-1\n", None), (2, "2\n", None), (2, "", None), (2, None, None),
        (1, "0\n", None),  # with a single node there is no choice
    ],
)  # fmt: skip
def test_numa_node_is_the_devices_node_if_there_are_several(
    tmp_path: Path, nodes: int, device: str | None, node: int | None
) -> None:
    assert affinity.device_numa_node("eth7", node_table(tmp_path, nodes, device)) == node


def test_an_interface_without_a_device_has_no_node(tmp_path: Path) -> None:
    assert affinity.device_numa_node("veth0", node_table(tmp_path, 2, "1\n")) is None


def policy_at(address: int) -> str:
    """Returns the NUMA policy of the memory mapping that starts at `address`."""
    lines = Path("/proc/self/numa_maps").read_text().splitlines()
    [line] = [line for line in lines if int(line.split()[0], 16) == address]
    return line.split()[1]


def test_umem_with_a_numa_node_sets_the_memory_policy() -> None:
    with Umem(64, numa_node=0) as umem:
        umem.frame(0, 1)[0] = 1
        assert policy_at(umem.address).startswith("prefer")


def test_missing_numa_node_gives_a_one_line_error() -> None:
    with pytest.raises(HostError, match=r"memory on NUMA node 1023: .* \(there is no such node\)"):
        Umem(64, numa_node=1023)
    for wrong in (-1, 1024):
        with pytest.raises(ValueError, match=f"numa_node is {wrong}"):
            Umem(64, numa_node=wrong)


def test_cpu_outside_the_affinity_mask_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {3, 1})
    affinity.check_cpus([1, 3, 1])
    with pytest.raises(HostError, match=r"cpus: .*CPU 2.* 1, 3$"):
        affinity.check_cpus([1, 2])


def net(folder: Path, **values: int) -> Path:
    (folder / "eth7").mkdir()
    for name, value in values.items():
        (folder / "eth7" / name).write_text(f"{value}\n")
    return folder


def test_busy_poll_advice_lists_only_the_missing_settings(tmp_path: Path) -> None:
    where = net(tmp_path, napi_defer_hard_irqs=0, gro_flush_timeout=5, threaded=1)
    line = busy_poll.advice("eth7", where)
    assert re.findall(r"echo (\d+) > \S+/(\w+)`", line) == [
        ("2", "napi_defer_hard_irqs"), ("0", "threaded")
    ]  # fmt: skip
    assert "\n" not in line


def test_busy_poll_advice_has_no_commands_if_tuned_or_unreadable(tmp_path: Path) -> None:
    where = net(tmp_path, napi_defer_hard_irqs=1, gro_flush_timeout=100, threaded=0)
    for name in ("eth7", "eth8"):
        assert "echo" not in busy_poll.advice(name, where)


def test_kernel_without_busy_polling_gives_a_one_line_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # No kernel has a socket option with this number.
    monkeypatch.setattr(busy_poll, "SO_PREFER_BUSY_POLL", 9999)
    with (
        socket.socket() as any_socket,
        pytest.raises(HostError, match=r"busy polling on eth7: .*needs Linux 5\.11"),
    ):
        busy_poll.prefer_busy_polling(any_socket.fileno(), "eth7")
