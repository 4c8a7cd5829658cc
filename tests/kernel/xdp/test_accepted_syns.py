# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program's cache of connections that it passes to the local stack."""

from __future__ import annotations

import os
import threading
from queue import Queue

from pyxdp_gossip.agent.dataplane.maps.lost_clients import LostClientMaps
from pyxdp_gossip.event_records import session_key
from pyxdp_gossip.linux.bpf.libbpf import run_program
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.tunnel import FLOOD_MARK, tunnelled
from tests.golden.world import CLIENTS, PEER, State
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest
from tests.model.data_path import Entry

PASS_TO_STACK_NS = 2 << 30
CPUS = os.sched_getaffinity(0)

host = dataplane_fixture.frozen_host


def test_session_passed_to_the_stack_is_not_flooded_until_it_expires(host: HostUnderTest) -> None:
    segment = tcp(State.ABSENT, "A", sport=49_999)
    frame = bytes(ethernet() / ip(4) / segment)
    key = session_key(4, TCP_SLOTS[4], 49_999, CLIENTS[4].packed.ljust(16, b"\0"))
    assert host.run(frame).ending == "miss_flooded"
    host.remembers_syns = True
    now, lost_clients = host.clock.now_ns, LostClientMaps(host.plane.maps.by_name)
    lost_clients.pass_to_stack(4, key, segment.seq, now)
    assert [host.run(frame).ending for _ in range(2)] == ["passed_known"] * 2
    flood = tunnelled(ip(4) / segment, mark=FLOOD_MARK)
    assert host.run(flood).ending == "flood_unknown"  # Another host may have the session.
    lost_clients.pass_to_stack(4, key, segment.seq, now - PASS_TO_STACK_NS)
    assert host.run(frame).ending == "miss_flooded"


def test_backed_off_retransmission_is_passed_after_the_entry_expired(host: HostUnderTest) -> None:
    segment = tcp(State.ABSENT, "A", sport=49_987)
    frame = bytes(ethernet() / ip(4) / segment / b"request")
    key = session_key(4, TCP_SLOTS[4], 49_987, CLIENTS[4].packed.ljust(16, b"\0"))
    maps, now = host.plane.maps, host.clock.now_ns
    host.remembers_syns = host.remembers_misses = True
    assert host.run(frame).ending == "miss_flooded"
    maps.lost_clients.pass_to_stack(4, key, segment.seq, now - PASS_TO_STACK_NS)
    assert host.run(frame).ending == "passed_unowned"
    maps.lost_clients.cancel_reset(4, key)
    host.remembers_misses = False
    assert host.run(frame).ending == "miss_flooded"


def test_syn_accepted_on_one_cpu_is_seen_at_once_on_another(host: HostUnderTest) -> None:
    """A client reuses its port while the table still has a lingering entry of another host.

    The segments that follow the SYN belong to this host, whichever CPU handles them.
    """
    ports = range(20_000, 20_500)
    fd, ifindex = host.plane.maps.program_fd("xg_redirect"), host.plane.uplinks[0].link.index
    accepted: Queue[int] = Queue(1)

    def frame(flags: str, port: int) -> bytes:
        segment = tcp(State.ABSENT, flags, sport=port)
        segment.seq = port + (flags != "S")
        return bytes(ethernet() / ip(4) / segment)

    def begin() -> None:
        os.sched_setaffinity(0, {min(CPUS)})
        for port in ports:
            run_program(fd, frame("S", port), ifindex=ifindex)
            accepted.put(port)

    def follow() -> None:
        os.sched_setaffinity(0, {max(CPUS)})
        segments = {port: frame("A", port) for port in ports}
        for _ in ports:
            run_program(fd, segments[accepted.get()], ifindex=ifindex)

    for port in ports:
        host.put(CLIENTS[4], port, TCP_SLOTS[4], Entry(PEER, lingering=True))
    address = CLIENTS[4].packed.ljust(16, b"\0")
    keys = (session_key(4, TCP_SLOTS[4], port, address) for port in ports)
    lingering = sum(host.plane.table4.get(key) is not None for key in keys)  # A few were evicted.
    before = host.plane.reports.statistics()
    both = [
        threading.Thread(target=host.namespace.run, args=(function,))
        for function in (begin, follow)
    ]
    for thread in both:
        thread.start()
    for thread in both:
        thread.join()
    for port in ports:
        host.remove(CLIENTS[4], port, TCP_SLOTS[4])
    risen = host.plane.reports.statistics().since(before)
    assert risen["passed_syn"] == len(ports)
    assert risen["passed_stale_entry"] == lingering > 400


def test_returned_syn_ends_the_record_of_the_earlier_connection(host: HostUnderTest) -> None:
    """The client reuses its port at once, so both connections have similar sequence numbers."""

    def segment(flags: str, seq: int):
        packet = tcp(State.ABSENT, flags, sport=49_998)
        packet.seq = seq
        return ip(4) / packet

    fd, ifindex = host.plane.maps.program_fd("xg_redirect"), host.plane.uplinks[0].link.index

    def is_counted(frame: bytes, verdict: str) -> bool:
        before = host.plane.reports.statistics()
        host.namespace.run(lambda: run_program(fd, frame, ifindex=ifindex))
        return host.plane.reports.statistics().since(before)[verdict] == 1

    assert is_counted(bytes(ethernet() / segment("S", 1000)), "passed_syn")
    assert is_counted(tunnelled(segment("A", 1001)), "delivered_stray")
    assert is_counted(tunnelled(segment("S", 9000)), "syn_returned")
    assert not is_counted(tunnelled(segment("A", 9001)), "delivered_stray")
