# SPDX-License-Identifier: BSD-2-Clause
"""Tests the benchmarks' baselines (kernel VXLAN, conntrackd) and the sweep of loop settings.

The tests check that frames and conntrack states arrive, but not how fast.
"""

import os
import socket
from collections.abc import Callable
from contextlib import closing
from typing import Any
from unittest.mock import PropertyMock

import pytest

from bench.gossip import conntrack_states, conntrackd
from bench.gossip import figures as gossip_figures
from bench.harness.world import World, names_in
from bench.veth import forward, kernel_vxlan, rounds, sweep
from pyxdp_gossip._native import XskLoop
from pyxdp_gossip.agent.dataplane.loops import loop_threads, xsk_loops
from pyxdp_gossip.agent.dataplane.loops.loop_socket import LoopSocket
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT
from tests.kernel.cases import only

STATES = gossip_figures.QUICK.tracked


@pytest.mark.full
def test_kernel_vxlan_returns_what_was_sent() -> None:
    assert kernel_vxlan.no_vxlan() is None, "this machine's kernel has VXLAN"
    results = rounds.measure(kernel_vxlan.FORWARDERS, 3, rounds.QUICK)
    for result in results.values():
        assert result.missing is None
        assert result.median > 0, "frames came back, and lay behind their headers"
        assert result.paced["paced_returned"] > 0


@pytest.mark.needs
def test_kernel_without_vxlan_gives_a_note_instead_of_a_figure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kernel_vxlan, "DEVICE", "a-name-that-is-too-long")
    assert "this kernel makes no VXLAN device" in str(kernel_vxlan.no_vxlan())
    missing = rounds.Measured(missing="there is none")
    results = {"ours-xdp-vxlan": rounds.Measured(returned=[1.0]), "kernel-vxlan": missing}
    row = forward.row("ours-xdp-vxlan", "kernel-vxlan", results, rounds.QUICK)
    assert (row["ours"], row["theirs"], row["ratio"]) == (1.0, None, None)
    assert row["note"] == "kernel-vxlan: there is none"


@pytest.mark.needs
def test_low_rates_keep_their_significant_digits() -> None:
    paced = {"lost_inside": 0}
    results = {
        name: rounds.Measured([mpps], [mpps], cpu_ns=[1.0], paced=paced)
        for name, mpps in (("ours-xdp", 0.13894), ("xdp-macswap", 0.037504))
    }
    row = forward.row("ours-xdp", "xdp-macswap", results, rounds.QUICK)
    assert (row["ours"], row["theirs"], row["ratio"]) == (0.1389, 0.0375, 3.705)


@pytest.mark.full
def test_each_setting_of_the_loop_is_compared_with_the_defaults(monkeypatch) -> None:
    flag = PropertyMock(return_value=0)
    monkeypatch.setattr(sweep.NoNeedWakeupSocket, "_need_wakeup_flag", flag)
    rows = sweep.run(3, rounds.QUICK)
    assert flag.called, "a socket was bound without XDP_USE_NEED_WAKEUP"
    assert [row["variant"] for row in rows] == [
        "defaults again", "burst 8", "burst 16", "burst 32", "busy_poll on", "need_wakeup off",
    ]  # fmt: skip
    for row in rows:
        assert (row["peer"], row["unit"], row["rounds"]) == ("defaults", "frames/s", 1)
        if not row.get("note"):
            assert row["value"] > 0, "the loop itself ended frames"
            assert row["theirs"] > 0
    assert not any(row.get("note") for row in rows if row["variant"] != "busy_poll on")
    assert (xsk_loops.XskLoop, loop_threads.LoopSocket) == (XskLoop, LoopSocket), "as they were"


@pytest.mark.needs
def test_setting_is_faster_only_beyond_noise() -> None:
    slow, fast = [1.0, 1.01, 1.02, 1.0, 1.01, 1.02, 1.0], [1.5] * 7
    for mine, faster in ((slow, False), (fast, True), ([0.5] * 7, False)):
        results = {
            "burst 8": rounds.Measured(looped=mine), sweep.DEFAULTS: rounds.Measured(looped=slow)
        }  # fmt: skip
        variant = next(variant for variant in sweep.VARIANTS if variant.name == "burst 8")
        assert sweep.row(variant, results, rounds.QUICK)["faster_than_defaults"] is faster


def test_conntrack_states_are_inserted_and_duplicates_are_refused() -> None:
    assert conntrack_states.missing() is None, "this machine's kernel has nf_conntrack_netlink"
    portions = conntrack_states.prepared(300)
    with World("ct1") as world, closing(world.call("ct1", conntrack_states.open_socket)) as opened:
        conntrack_states.insert(opened, portions)
        assert world.exec("ct1", "sysctl -n net.netfilter.nf_conntrack_count").strip() == "300"
        with pytest.raises(OSError, match="refused state 0"):
            conntrack_states.insert(opened, portions)


@pytest.mark.slow
@pytest.mark.parametrize("mode", only(conntrackd.MODES[:1], conntrackd.MODES))
def test_conntrackd_carries_states_to_its_peer_and_again_after_a_restart(mode: str) -> None:
    assert conntrackd.missing() is None
    result = conntrackd.Measured()
    conntrackd.theirs(mode, STATES, conntrack_states.prepared(STATES), result)
    assert result.receiver_us[0] > 0
    assert result.bytes_per_state[0] > 40, "two addresses and two ports, twice, in a message each"
    assert result.resync_ms[0] > 0
    assert not [name for name in names_in(NETNS_ROOT) if str(os.getpid()) in name]


@pytest.mark.needs
def test_rows_without_conntrackd_have_our_figures_and_a_note() -> None:
    ours = conntrackd.Measured([1.0], [2.0], [3.0])
    rows = conntrackd.rows_of({conntrackd.OURS: ours}, STATES, "it is not here")
    assert [row["value"] for row in rows] == [1.0, 1.0, 2.0, 2.0, 3.0, 3.0]
    assert {(row["note"], row["ratio"], row["theirs"]) for row in rows} == {
        ("it is not here", None, None)
    }


@pytest.mark.needs
def test_missing_conntrack_support_is_reported_in_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    assert conntrackd.missing() == "conntrackd is not installed: make bench-setup"

    def refuse(*_: Any) -> Callable[..., None]:
        raise OSError(93, "Protocol not supported")

    monkeypatch.setattr(socket, "socket", refuse)
    line = "this kernel has no nf_conntrack_netlink (Protocol not supported)"
    assert conntrack_states.missing() == line


def test_conntrack_limit_is_raised_only_while_it_is_needed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    limit = tmp_path / "nf_conntrack_max"
    monkeypatch.setattr(conntrackd, "MAX_STATES", limit)
    limit.write_text("1000\n")
    with conntrackd.conntrack_capacity(400):
        assert limit.read_text() == "1000\n"
    with conntrackd.conntrack_capacity(600):
        assert limit.read_text() == "1200"
    assert limit.read_text() == "1000"
