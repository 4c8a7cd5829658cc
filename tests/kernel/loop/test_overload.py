# SPDX-License-Identifier: BSD-2-Clause
"""Tests a forwarder that receives far more traffic than it can send.

Every frame must be accounted for, both queues must be served, and the host's own connections must
keep working.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import threading
from collections.abc import Iterator

import pytest

from bench.harness import programs
from bench.harness.world import World
from bench.veth.forwarders import fill, settings
from bench.veth.link import (
    EXPECTED,
    FIRST_CLIENT,
    HOST,
    HOST_ADDRESS,
    HOST_DEVICE,
    HOST_MAC,
    LINK_MTU,
    PORT,
    SENDER,
    SENDER_DEVICE,
    SENDER_MAC,
    VIP,
    make_frame,
)
from bench.veth.sender import XSK, Sender, send_method
from pyxdp_gossip._native import QUEUE_BYTES, QueueStruct
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.forward.encapsulation import ETH_LEN, overhead
from pyxdp_gossip.forward.stats import NAMES, VERDICTS, Statistics
from pyxdp_gossip.linux.bpf.libbpf import BpfObject, possible_cpus
from tests.kernel.cases import full
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

CLIENT = "client"  # This namespace has its own link to the host.
CLIENT_ADDRESS = "203.0.113.1"
SESSIONS = 1 << 14
# The frames per sender, for a short storm and for one of several seconds.
FRAMES = (1 << 18, 1 << 20)
LONGEST_S = 16.0  # The time limit for sending these frames on a slow machine.
REQUESTS = 200
QUEUES = 2


def make_sender(world: World, cpu: int, traffic: BpfObject) -> Sender:
    """Returns a sender that runs at full speed on one CPU.

    A veth receives the frames on the RX queue that has the number of this CPU.
    """
    sender = Sender(world.namespace(SENDER), traffic, cpu, QUEUES)
    index = world.call(SENDER, socket.if_nametoindex, SENDER_DEVICE)
    frame, ip_sum = make_frame()
    sender.prepare(index, SESSIONS, cpu + 1, int(FIRST_CLIENT), frame, ip_sum)
    return sender


def make_links(world: World) -> None:
    """Creates the loaded link, with two RX queues at the host's end, and the client's link."""
    host = world.namespace(HOST)
    queues = f"numtxqueues {QUEUES} numrxqueues {QUEUES}"
    pair = f"link add {SENDER_DEVICE} address {SENDER_MAC.hex(':')} mtu {LINK_MTU} {queues}"
    peer = f"peer name {HOST_DEVICE} address {HOST_MAC.hex(':')} mtu {LINK_MTU} {queues}"
    world.ip(SENDER, f"{pair} type veth {peer} netns {host}")
    world.ip(CLIENT, f"link add cl0 type veth peer name hc0 netns {host}")
    for short, device in (
        (SENDER, SENDER_DEVICE), (HOST, HOST_DEVICE), (HOST, "hc0"), (CLIENT, "cl0"),
    ):  # fmt: skip
        world.ip(short, f"link set {device} up")
    world.ip(HOST, f"addr add {HOST_ADDRESS}/24 dev {HOST_DEVICE}")
    world.ip(HOST, f"addr add {VIP}/32 dev lo")
    world.ip(HOST, f"route add {CLIENT_ADDRESS}/32 dev hc0")
    world.ip(CLIENT, f"addr add {CLIENT_ADDRESS}/32 dev cl0")
    world.ip(CLIENT, f"route add {VIP}/32 dev cl0")


def device(world: World) -> dict[str, int]:
    """Returns the kernel's counts for the host's device: frames seen by XDP, and TX drops."""
    lines = world.exec(HOST, f"ethtool -S {HOST_DEVICE}").splitlines()
    found = {line.rpartition(":")[0].strip(): line.rpartition(":")[2].strip() for line in lines}
    shown = json.loads(world.exec(HOST, f"ip -j -s link show {HOST_DEVICE}"))[0]
    seen = sum(int(found[f"rx_queue_{queue}_xdp_packets"]) for queue in range(QUEUES))
    return {"xdp_packets": seen, "tx_dropped": shown["stats64"]["tx"]["dropped"]}


@contextlib.contextmanager
def echo(listener: socket.socket) -> Iterator[None]:
    """Runs the host's own service, which echoes the data of one client."""

    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            while data := connection.recv(4096):
                connection.sendall(data)

    thread = threading.Thread(target=serve)
    thread.start()
    yield
    thread.join()


def sunk(traffic: BpfObject) -> int:
    """Returns the number of frames that came back correctly encapsulated."""
    size = 8 * possible_cpus()
    values = traffic.maps["sunk"].lookup(bytes(4), size) or bytes(size)
    return sum(memoryview(values).cast("Q"))


def by_queue(plane: Dataplane, queue: int) -> int:
    """Returns the number of frames to which the loop of a queue has given a verdict."""
    counters = QueueStruct.unpack(plane.maps.queues[queue * QUEUE_BYTES :]).counters
    return sum(count for name, count in zip(NAMES, counters, strict=False) if name in VERDICTS)


def ended(found: Statistics) -> int:
    return sum(found[name] for name in VERDICTS)


@pytest.mark.parametrize("frames", [FRAMES[0], full(FRAMES[1])])
@pytest.mark.skipif(len(os.sched_getaffinity(0)) < QUEUES, reason="needs two CPUs to send from")
def test_overloaded_forwarder_counts_every_frame(
    frames: int, capsys: pytest.CaptureFixture[str]
) -> None:
    with World(SENDER, HOST, CLIENT) as world, contextlib.ExitStack() as stack:
        make_links(world)
        listener = stack.enter_context(world.call(HOST, socket.create_server, (str(VIP), PORT)))
        plane = world.call(HOST, Dataplane, settings(world, SESSIONS, {"plane": "xsk"}))
        stack.callback(plane.close)
        stack.callback(world.call, HOST, plane.detach)
        fill(plane, SESSIONS)
        world.call(HOST, plane.attach_packets)
        cpus = sorted(os.sched_getaffinity(0))[:QUEUES]
        traffic = [programs.load("traffic") for _ in cpus]
        if send_method() == XSK:
            # Compiles the sender now, because otherwise both sender threads would compile it.
            programs.xsk_sender()
        senders = [make_sender(world, cpu, load) for cpu, load in zip(cpus, traffic, strict=True)]
        sink = traffic[0]
        want = EXPECTED.pack(SENDER_MAC, ETH_LEN + overhead("gue", 4), VIP.packed)
        sink.maps["expected"].update(bytes(4), want)
        index = world.call(SENDER, socket.if_nametoindex, SENDER_DEVICE)
        attached = programs.attached(sink.program_fd("bench_sink_tunnel"), index)
        world.call(SENDER, attached.__enter__)
        stack.callback(attached.__exit__, None, None, None)
        summary = check_overload(world, plane, senders, sink, listener, frames)
    with capsys.disabled():
        print(f"\noverload: {summary}")


def check_overload(
    world: World,
    plane: Dataplane,
    senders: list[Sender],
    sink: BpfObject,
    listener: socket.socket,
    frames: int,
) -> str:
    """Runs the overload, checks the counters, and returns a summary line."""
    before = device(world)
    with echo(listener), contextlib.ExitStack() as stack:
        client = world.call(CLIENT, socket.create_connection, (str(VIP), PORT))
        for sender in senders:
            stack.callback(sender.stop)
            sender.start()
        with client:
            for number in range(REQUESTS):
                client.sendall(number.to_bytes(4, "big"))
                assert client.recv(4) == number.to_bytes(4, "big")
        for sender in senders:
            sender.wait(frames, LONGEST_S)

    def at_rest() -> bool:
        found = plane.reports.statistics()
        return found["handed_over"] == sum(by_queue(plane, queue) for queue in range(QUEUES))

    wait_for(at_rest, "every frame handed over has ended")
    plane.xsk.stop()  # The loops first finish their pending transmissions.
    found, after = plane.reports.statistics(), device(world)
    rose = {what: after[what] - before[what] for what in after}
    assert rose["xdp_packets"] > frames // 4, "the senders' frames hardly came in"
    assert ended(found) == rose["xdp_packets"], "a frame ended in no counter, or in two"
    assert found["stray_forwarded"] == ended(found) - found["loop_lost"]
    assert found["handed_over"] > 0
    never_behind = "the loops were never behind: this was no overload"
    assert found["loop_behind"] > 0 or send_method() == XSK, never_behind
    good = sunk(sink)
    lost = rose["tx_dropped"]  # The veth peer's ring was full. The count includes XDP_TX.
    assert found["stray_forwarded"] == good + lost
    served = [by_queue(plane, queue) for queue in range(QUEUES)]
    assert min(served) > max(served) // 20, f"one queue starves: {served}"
    assert found["loop_lost"] == 0
    summary = (
        f"{rose['xdp_packets']} frames by {send_method()}, loops behind for {found['loop_behind']}"
    )
    return (
        summary
        if found["loop_behind"]
        else f"{summary}; {never_behind}, {send_method()} is too slow for one"
    )
