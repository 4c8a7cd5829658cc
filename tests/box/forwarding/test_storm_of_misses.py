# SPDX-License-Identifier: BSD-2-Clause
"""Tests a storm of a million unknown ACKs a second at the host that also receives all strays.

Live connections must finish, and no host may receive more floods than the rate limits allow.
"""

from __future__ import annotations

import socket
import struct
import time
from contextlib import closing
from dataclasses import dataclass
from ipaddress import IPv4Address

import pytest

from bench.harness import programs
from bench.veth.sender import Sender, send_method
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop, assert_nothing_broke

TARGET, OTHERS = 1, (2, 3)
RATE_PPS = 1_000_000  # The offered rate, if the machine reaches it. No assertion depends on it.
STORM_S = 4.0  # This is shorter than the stall after which a connection counts as broken.
FRAMES_MIN = 1_000_000  # Each frame has another session. Fewer frames would not be a storm.
LONGEST_S = 60.0  # The time limit for sending these frames on a slow machine.
FIRST_CLIENT = IPv4Address("11.0.0.0")
SESSIONS = 1 << 32  # The sessions start at FIRST_CLIENT, and none belongs to a client of the box.
RATE_LIMITS = {"flood_new_rate_pps": 1000, "flood_rate_pps": 500}
BURST_S = 0.05  # This equals DataplaneSettings.flood_burst_s.
FLOODED = ("miss_flooded", "misdirected_flooded")
FLOODS_SEEN = ("flood_unknown", "flood_syn", "delivered_flood")


def storm_frame(host: int) -> tuple[bytes, int]:
    """Returns an ACK to the VIP as the router sends it to a host, and the sum of its IP header."""
    ip = struct.pack(
        "!BBHHHBBH4s4s", 0x45, 0, 40, 0, 0, 63, 6, 0, bytes(4), IPv4Address(names.VIP4).packed
    )
    tcp = struct.pack("!HHIIBBHHH", 0, names.VIP_PORT, 1, 1, 0x50, 0x10, 0xFFFF, 0, 0)
    macs = (names.host_address(host).mac, names.ROUTER_MAC)
    ethernet = b"".join(bytes.fromhex(mac.replace(":", "")) for mac in macs) + b"\x08\x00"
    frame = (ethernet + ip + tcp).ljust(programs.FRAME_BYTES, b"\0")
    return frame, sum(struct.unpack("!10H", ip))


@dataclass(frozen=True)
class Storm:
    """The number of frames that a storm offered, and its duration."""

    offered: int
    seconds: float

    def __str__(self) -> str:
        return (
            f"{self.offered} misses offered in {self.seconds:.1f} s by {send_method()}, "
            f"{self.offered / self.seconds:.0f} a second"
        )


def send_storm(box: Box, host: int) -> Storm:
    """Sends the storm from the router's end of a host's link, each frame with another session."""
    namespace = box.router_namespace()
    index = call_inside(namespace, socket.if_nametoindex, names.host_port(host))
    with closing(programs.load("traffic")) as traffic:
        sender = Sender(namespace, traffic)
        frame, ip_sum = storm_frame(host)
        sender.prepare(index, SESSIONS, 1, int(FIRST_CLIENT), frame, ip_sum)
        begun = time.monotonic()
        sender.start(10**9 // RATE_PPS)
        try:
            time.sleep(STORM_S)
            sender.wait(FRAMES_MIN, LONGEST_S - STORM_S)
        finally:
            sender.stop()
        return Storm(sender.sent, time.monotonic() - begun)


class CounterWindow:
    """Measures how much the hosts' counters rise during a period."""

    def __init__(self, pop: RunningPop) -> None:
        self._pop = pop
        self._at = time.monotonic()
        self._before = {host: self._counted(host) for host in pop.box.host_ids}

    def _counted(self, host: int) -> dict[str, int]:
        return dict(self._pop.maps(host).counters())

    def end(self) -> tuple[dict[int, dict[str, int]], float]:
        """Returns the rise of each host's counters, and an upper bound of the elapsed seconds."""
        risen = {}
        for host, before in self._before.items():
            after = self._counted(host)
            risen[host] = {name: after[name] - before[name] for name in after}
        return risen, time.monotonic() - self._at


def floods_max(seconds: float) -> float:
    """Returns the most floods that both rate limits of one host allow in this many seconds."""
    return sum(rate * (seconds + BURST_S) + 1 for rate in RATE_LIMITS.values())


@pytest.mark.full
def test_miss_storm_harms_no_live_session_and_no_other_host(
    make_box: MakeBox, capsys: pytest.CaptureFixture[str]
) -> None:
    pop = RunningPop(make_box(hosts=3, clients=1), AGENTS, {"dataplane": RATE_LIMITS})
    box = pop.box
    try:
        box.set_next_hops(OTHERS)
        before = box.observed()
        with Crowd(box, connections=40, seed=1) as crowd:
            crowd.wait_ready()
            box.set_next_hops([TARGET])  # From here on, every packet of the crowd is a stray.
            crowd.wait_report()
            window = CounterWindow(pop)
            storm = send_storm(box, TARGET)
            risen, seconds = window.end()
            assert_nothing_broke(crowd.finish())
        assert (box.observed() - before).misdelivered == 0, "a live session was answered for"
    finally:
        pop.close()
    summary = f"{storm}; floods: {risen[TARGET]['miss_flooded']}"
    with capsys.disabled():
        print(f"\nstorm: {summary}")
    at = risen[TARGET]
    assert storm.offered >= FRAMES_MIN, summary
    assert at["miss_over_budget_new"] > 10 * sum(at[name] for name in FLOODED), summary
    assert at["stray_forwarded"] > 100, "the live sessions went another way"
    assert at["passed_syn"] + at["passed_unowned"] + at["passed_known"] == 0
    for host in box.host_ids:
        floods = sum(risen[host][name] for name in FLOODED)
        assert floods <= floods_max(seconds), f"host {host}: {floods} in {seconds:.2f} s; {summary}"
    sent = sum(risen[host][name] for host in box.host_ids for name in FLOODED)
    for host in OTHERS:
        assert sum(risen[host][name] for name in FLOODS_SEEN) <= sent
        tunnelled = [name for name in VERDICTS if name.startswith(("tunnel_", "misdirected_"))]
        assert sum(risen[host][name] for name in tunnelled) == 0
