# SPDX-License-Identifier: BSD-2-Clause
"""Tests that sockets deliver each frame or warn, on veths that imitate real NICs."""

import ctypes
import mmap
import os
import socket
import subprocess
from array import array
from dataclasses import replace
from itertools import islice
from unittest import mock

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from pyxdp_gossip.linux.bpf.libxdp import lib
from tests.kernel.xsk_link import FAR, NEAR, make_pair, payload, until
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

FLAGS_OFFSET = 40  # The offset of the pointer `flags` in libxdp's struct xsk_ring_prod.
WATCH = "pyxdp_gossip.afxdp.link_watch"


@pytest.fixture
def pair(netns):
    return make_pair(netns, queues=4)


def far_end(pair, device=FAR, **options):
    return pair.far.run(lambda: xg.XskSockets.open(device, **{"frames": 256} | options))


def near_end(pair):
    return pair.near.run(lambda: xg.XskSockets.open(NEAR, frames=1024))


def set_mtu(pair, mtu):
    pair.near.ip(f"link set {NEAR} mtu {mtu}")
    pair.far.ip(f"link set {FAR} mtu {mtu}")


def imitate(monkeypatch, driver, **flags):
    real = netlink.link
    monkeypatch.setattr(netlink, "link", lambda name: replace(real(name), kind=driver))
    monkeypatch.setattr(netlink, "private_flags", lambda _: flags)
    monkeypatch.setattr(mmap, "PAGESIZE", 4096)


def reflect(near, far, length, tags=""):
    """Sends a frame, which the far end extends to `length` bytes and sends back in place."""
    near.send(payload(0)[:12] + bytes.fromhex(tags) + payload(0)[12:])
    until(lambda: far[0].rx.available)  # A wait in `receive_into` would run the periodic checks.
    places = array("Q", [0, 0])
    assert far.receive_into(places) == 1
    places[1] = length
    assert far.send_from(places) == 1


@pytest.mark.parametrize("tags", ["", "81000007", "88a8000781000007"])
def test_frame_above_the_mtu_warns_once(pair, tags):
    longest = 1514 + len(tags) // 2
    with near_end(pair) as near, far_end(pair) as far:
        reflect(near, far, longest, tags)
        with pytest.warns(RuntimeWarning, match=f"1501 bytes.*mtu=1500.*set {FAR} mtu 1501"):
            reflect(near, far, longest + 1, tags)
        reflect(near, far, longest + 2, tags)


@pytest.mark.parametrize("mtu", [1500, 9000])
def test_copied_frame_above_the_mtu_warns(pair, mtu):
    set_mtu(pair, mtu)
    with far_end(pair) as far:
        if mtu > 4096 and far[0].buffers == 1:
            pytest.skip("multi-buffer sockets need Linux 6.6")
        far.send(payload(0, mtu + 14))
        with pytest.warns(RuntimeWarning, match=f"{mtu + 1} bytes exceeds the MTU"):
            far.send(payload(0, mtu + 15))


def test_mtu_warning_follows_a_raised_and_a_lowered_mtu(pair):
    with near_end(pair) as near, far_end(pair) as far:
        set_mtu(pair, 1600)
        reflect(near, far, 1614)
        set_mtu(pair, 1400)
        far[0].check_bound()
        with pytest.warns(RuntimeWarning, match="mtu=1400"):
            reflect(near, far, 1415)


def test_check_bound_warns_of_a_long_frame_that_native_code_sent(pair):
    with far_end(pair) as far:
        far[3]._frames.send(payload(0, 1520))
        with pytest.warns(RuntimeWarning, match="1506 bytes exceeds"):
            far[0].check_bound()


def test_check_bound_warns_of_an_mtu_that_outgrows_the_frames(pair):
    with far_end(pair) as far:
        set_mtu(pair, 3000)
        with pytest.warns(RuntimeWarning, match="is now 3000.*open them again"):
            far[0].check_bound()


def test_check_bound_warns_of_frames_that_are_dropped_as_too_long(pair):
    """A macvlan receives what its parent does, whatever its own MTU is."""
    set_mtu(pair, 3000)
    pair.far.ip(f"link add upper link {FAR} mtu 1500 up type macvlan mode passthru")
    with near_end(pair) as near, far_end(pair, "upper") as far:
        near.send(pair.far.run(netlink.link, "upper").mac + payload(0, 2000)[6:])
        until(lambda: far.statistics().lost)
        with pytest.warns(RuntimeWarning, match="above 1792 bytes.*gro off"):
            far[0].check_bound()
        with pytest.warns(RuntimeWarning, match="were lost"):
            far.close()


def test_check_bound_does_not_take_a_slow_reader_for_long_frames(pair):
    with near_end(pair) as near, far_end(pair, frames=8) as far:
        near.send([payload(0)] * 10)
        until(lambda: far.statistics().lost == 6)
        far[0].check_bound()
        with pytest.warns(RuntimeWarning, match="too slowly"):
            far.close()


@pytest.mark.needs(linux="6.6")
def test_slow_reader_of_jumbo_frames_is_advised_to_take_more_frames(pair):
    set_mtu(pair, 9000)
    with near_end(pair) as near, far_end(pair, frames=8) as far:
        near.send([payload(0, 9000)] * 3)
        until(lambda: far.statistics().lost == 2)
        with pytest.warns(RuntimeWarning, match="too slowly"):
            far.close()


def test_check_bound_of_all_queues_makes_one_call_without_the_gil(pair):
    with (
        far_end(pair) as far,
        mock.patch(f"{WATCH}.CHECK_INTERVAL_S", float("inf")),
        mock.patch(f"{WATCH}.mtu_and_rx_queues", return_value=(1500, 4)) as query,
        mock.patch("pyxdp_gossip.afxdp.xsk.lib", None),  # Each cffi call releases the GIL.
        mock.patch.object(socket, "socket", None),
    ):
        for sock in far:
            sock.check_bound()
        assert query.call_count == 1


def test_fill_ring_is_refilled_while_the_driver_needs_no_wakeup(pair):
    """The test clears the flag as mlx5e_napi_xsk_post() does, and makes the kernel send."""
    places = array("Q", bytes(16 * 16))
    with near_end(pair) as near, far_end(pair) as far:
        ctypes.POINTER(ctypes.c_uint32).from_address(far[0].addresses.tx + FLAGS_OFFSET)[0] = 0
        for _ in range(24):
            near.send([payload(0)] * 16)
            until(lambda: far[0].rx.available == 16 or far.statistics().lost)
            assert far.receive_into(places, 0) == 16
            far.send_from(places)
            lib.xg_socket_kick(far[0].fd, 1)


@pytest.mark.parametrize("kind", ["macvlan", "bridge"])
@pytest.mark.parametrize("wanted", [{"tcp": 80}, {"ether_type": 0x86DD}, {}], ids=str)
def test_gro_on_a_lower_device_warns_with_a_remedy_that_works(pair, kind, wanted):
    if kind == "bridge":
        pair.far.ip("link add upper up type bridge")
        pair.far.ip(f"link set {FAR} master upper")
    else:
        pair.far.ip(f"link add upper link {FAR} up type macvlan")
    until(lambda: pair.far.run(netlink.link, "upper").up)
    pair.far.exec(f"ethtool -K {FAR} gro on")
    far_end(pair, "upper", udp=53).close()
    with pytest.warns(RuntimeWarning, match=f"ethtool -K {FAR} gro off") as caught:
        far_end(pair, "upper", **wanted).close()
    pair.far.exec(str(caught.pop(RuntimeWarning).message).split("`")[1])
    far_end(pair, "upper", **wanted).close()


def test_filter_on_mlx5_with_jumbo_frames_uses_generic_mode(pair, monkeypatch):
    set_mtu(pair, 9000)
    imitate(monkeypatch, "mlx5_core", rx_striding_rq=True)
    with pytest.warns(RuntimeWarning, match="rx_striding_rq off"), far_end(pair, tcp=443) as far:
        assert far.mode == "skb"
    with far_end(pair) as far:
        assert far.mode == "copy"
    imitate(monkeypatch, "mlx5_core", rx_striding_rq=False)
    with far_end(pair, tcp=443) as far:
        assert far.mode == "copy"


def test_filter_on_mlx5_warns_if_jumbo_frames_are_enabled_later(pair, monkeypatch):
    set_mtu(pair, 3498)
    imitate(monkeypatch, "mlx5_core", rx_striding_rq=True)
    with far_end(pair, tcp=443) as far:
        set_mtu(pair, 3499)
        with pytest.warns(RuntimeWarning, match="rx_striding_rq off"):
            far[0].check_bound()


@pytest.mark.parametrize("driver", ["bond", "vmxnet3"])
def test_native_program_that_loses_frames_warns(pair, monkeypatch, driver):
    imitate(monkeypatch, driver)
    with pytest.warns(RuntimeWarning, match='mode "skb"'):
        program = pair.far.run(xg.XskProgram, FAR, "native")
    with program, pytest.warns(RuntimeWarning, match='mode "skb"'):
        far_end(pair, xskmap=program._object.maps["xsks"]).close()


@pytest.fixture
def virtio(pair, monkeypatch):
    """Gives the far end two queues, and two more RX queues with a program, as virtio_net does."""
    pair.far.exec(f"ethtool -L {FAR} rx 2 tx 2")
    attach = links.attach_xdp

    def add_queues_and_attach(*arguments):
        if FAR in dict(socket.if_nameindex()).values():
            subprocess.run(["ethtool", "-L", FAR, "rx", "4"], check=True)
        return attach(*arguments)

    monkeypatch.setattr(links, "attach_xdp", add_queues_and_attach)
    return pair


@pytest.mark.parametrize("mtu", [1500, 9000])
def test_added_queues_get_sockets_that_receive_and_send(virtio, mtu):
    set_mtu(virtio, mtu)
    places = memoryview(array("Q", bytes(16 * 64)))
    descriptors = len(os.listdir("/proc/self/fd"))
    with far_end(virtio) as far, near_end(virtio) as near:
        assert [(sock.queue, sock.mode) for sock in far] == [(queue, "copy") for queue in range(4)]
        length = mtu if far[0].buffers > 1 else 1500
        for turn in range(80):  # Each ring wraps around.
            frames = [payload(16 * turn + number, length) for number in range(16)]
            left = near[turn % 4].send(frames)
            while left:
                count = far.receive_into(places, WAIT_TIMEOUT_S)
                assert count
                left -= far.send_from(places[: 2 * count])
            assert sorted(map(bytes, islice(near.packets(WAIT_TIMEOUT_S), 16))) == frames
    assert len(os.listdir("/proc/self/fd")) <= descriptors


def test_added_queue_keeps_sending_after_a_link_flap_and_a_long_frame(virtio):
    with far_end(virtio) as far, near_end(virtio) as near:
        virtio.far.ip(f"link set {FAR} down")
        virtio.far.ip(f"link set {FAR} up")
        until(lambda: "state UP" in virtio.far.ip(f"link show {FAR}"))
        with pytest.warns(RuntimeWarning, match="exceeds the MTU"):
            far[3].send([payload(0, 1520), payload(1)])
        assert next(near.packets(WAIT_TIMEOUT_S)) == payload(1)
        virtio.far.ip(f"link delete {FAR}")
        with pytest.raises(xg.HostError, match="is gone"):
            far[3].send(payload(2))


def test_added_queue_that_the_caller_left_out_warns(virtio):
    with pytest.warns(RuntimeWarning, match=r"added the RX queues \[3\]"):
        far_end(virtio, queues=range(3)).close()


def test_added_queues_refuse_a_single_socket_without_a_queue(virtio):
    virtio.far.exec(f"ethtool -L {FAR} rx 1")
    with pytest.raises(xg.HostError, match=r"4 RX queues.*XskSockets"):
        virtio.far.run(lambda: xg.XskSocket.open(FAR, udp=53))
    assert "xdp" not in virtio.far.ip(f"link show {FAR}")


def test_added_queue_warns_if_packet_sockets_are_forbidden(virtio, monkeypatch):
    monkeypatch.setattr(socket, "AF_PACKET", socket.AF_UNSPEC)
    with pytest.warns(RuntimeWarning, match="can only receive"), far_end(virtio) as far:
        assert len(far) == 4
