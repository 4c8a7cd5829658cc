# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `XskProgram` and `XskSocket.open` choose their XDP mode from the same facts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp import xsk_program
from pyxdp_gossip.afxdp.umem import frame_capacity
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf, links
from pyxdp_gossip.linux.drivers.attach_mode import attach_in_best_mode
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, Pair, give, make_pair, payload, receive, until

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

Opener = Callable[[str], xg.XskProgram | xg.XskSocket]
each_opener = pytest.mark.parametrize(
    "opener", [xg.XskProgram, xg.XskSocket.open], ids=["program", "socket"]
)


@pytest.fixture
def pair(netns: Callable[[str], Namespace]) -> Pair:
    return make_pair(netns, queues=1)


@pytest.fixture
def jumbo(pair: Pair) -> Pair:
    pair.near.ip(f"link set {NEAR} mtu 9000")
    pair.far.ip(f"link set {FAR} mtu 9000")
    return pair


def mode_of(pair: Pair, opener: Opener) -> str | None:
    def attach() -> str | None:
        with opener(FAR):
            return links.attached_mode(netlink.link(FAR).index)

    return pair.far.run(attach)


def imitate(monkeypatch: pytest.MonkeyPatch, **fields: Any) -> None:
    real = netlink.link
    monkeypatch.setattr(netlink, "link", lambda name: replace(real(name), **fields))


@pytest.mark.needs(linux="6.6")
@each_opener
def test_jumbo_mtu_gets_native_mode(jumbo: Pair, opener: Opener) -> None:
    assert mode_of(jumbo, opener) == "native"


def test_program_stays_generic_where_sockets_take_no_multi_buffer_frame(
    jumbo: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(xsk_program, "running_release", lambda: (6, 1))
    with pytest.warns(RuntimeWarning, match="MTU"):
        assert mode_of(jumbo, xg.XskProgram) == "skb"


@pytest.mark.needs(linux="6.6")
@pytest.mark.parametrize("mode", ["auto", "skb"])
@pytest.mark.parametrize("frame_size", [2048, 4096])
def test_program_at_a_jumbo_mtu_delivers_each_frame_that_fits(
    jumbo: Pair, mode: str, frame_size: int
) -> None:
    """A veth puts the longest of these frames into two buffers."""
    longest = frame_capacity(frame_size)
    frames = [payload(length, length) for length in (60, 1514, longest - 1, longest)]
    with (
        jumbo.far.run(xg.XskProgram, FAR, mode) as program,
        xg.Umem(64, frame_size=frame_size) as umem,
        jumbo.far.run(lambda: xg.XskSocket(umem, FAR, any_mtu=True)) as far,
        jumbo.near.run(lambda: xg.XskSocket.open(NEAR, receive=False)) as near,
    ):
        program.add(far)
        give(far, [number * frame_size for number in range(32)])
        near.send(frames)
        until(lambda: far.rx.available == len(frames))
        assert receive(far, umem, len(frames)) == frames


@each_opener
def test_refusal_is_explained(pair: Pair, opener: Opener) -> None:
    pair.near.ip(f"link set {NEAR} mtu 9000")
    with pytest.warns(RuntimeWarning, match="veth refuses native XDP.*MTU"):
        assert mode_of(pair, opener) == "skb"


@each_opener
def test_link_that_goes_down_is_reported(
    pair: Pair, opener: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    imitate(monkeypatch, kind="i40e")
    with pytest.warns(RuntimeWarning, match="goes down"):
        assert mode_of(pair, opener) == "native"


@pytest.fixture
def crashing(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Pair:
    """Imitates a virtio_net with more queues than CPUs, and no spare one."""
    imitate(monkeypatch, kind="virtio_net", max_queues=0)
    monkeypatch.setattr(libbpf, "possible_cpus", lambda: 0)
    return pair


@each_opener
def test_driver_that_would_crash_gets_generic_mode(crashing: Pair, opener: Opener) -> None:
    with pytest.warns(RuntimeWarning, match="would crash"):
        assert mode_of(crashing, opener) == "skb"


def test_forced_native_mode_is_refused_only_to_a_program_that_sends(crashing: Pair) -> None:
    with pytest.warns(RuntimeWarning, match="would crash"):
        assert mode_of(crashing, lambda name: xg.XskProgram(name, "native")) == "native"
    with pytest.raises(xg.HostError, match="would crash"):
        attach_in_best_mode(crashing.far.run(netlink.link, FAR), "native", -1, pytest.fail)
