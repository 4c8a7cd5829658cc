# SPDX-License-Identifier: BSD-2-Clause
"""Compares `explain` with the XDP program in each state of a session's owner.

Each frame is first explained, by the agent and from the pins, and then runs through the program.
The tests also check the cause and the owner that the program records with a reset.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Final

import pytest
from scapy.packet import Raw

from pyxdp_gossip._native import HOLD, RESET, RESET_ON_RETRANSMIT, UNOWNED, OwnerStates
from pyxdp_gossip.agent.dataplane import live_explain
from pyxdp_gossip.agent.dataplane.live_tables import LiveTables, live_snapshot
from pyxdp_gossip.agent.formats.live_steps import LIVE_WORDINGS
from pyxdp_gossip.event_records import EventKind, ResetCause, unpack_records
from pyxdp_gossip.forward.explanation import WORDINGS
from tests.golden.packets import ethernet, ip, tcp, udp
from tests.golden.world import CLIENTS, PEER, QUIC_SESSIONS_PORT, SERVICES, State
from tests.kernel.dataplane_fixture import HOUR_NS, TCP_SLOTS, HostUnderTest, Pair, host_under_test
from tests.model.data_path import Entry

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

FLOODED, PASSED, WAITS = "miss_flooded", "passed_lost", "miss_waits"
UNOWNED_VERDICT: Final = "passed_unowned"
CLAIM_DELAY_S: Final = 0.4  # XG_CLAIM_DELAY_NS of csrc/packet/reset_rules.h
FRAME_INTERVAL_S: Final = 0.001
LIMIT_NEW, LIMIT_SEEN = 0, 1

_ports = itertools.count(52_000)


class Client:
    """A client with a TCP session and a QUIC session, whose packets arrive at the host."""

    def __init__(self, host: HostUnderTest, family: int, stack: ExitStack) -> None:
        self.host, self._family, self._stack = host, family, stack
        self._port = next(_ports)
        self._live: LiveTables | None = None
        self.steps: list[str] = []  # The names of the last explanation's steps.

    def belongs_to_peer(self) -> None:
        for slot in (TCP_SLOTS[self._family], SERVICES[self._family, "udp", QUIC_SESSIONS_PORT]):
            self.host.put(CLIENTS[self._family], self._port, slot, Entry(PEER))

    def frame(self, flags: str = "PA", data: bytes = b"data", seq: int = 7) -> bytes:
        segment = tcp(State.ABSENT, flags, sport=self._port)
        segment.seq = seq
        return bytes(ethernet() / ip(self._family) / segment / Raw(data))

    def data(self, seq: int = 7) -> str:
        return self.verdict(self.frame(seq=seq))

    def empty(self, flags: str) -> str:
        return self.verdict(self.frame(flags, b""))

    def datagram(self) -> str:
        header = udp(State.ABSENT, sport=self._port, dport=QUIC_SESSIONS_PORT)
        return self.verdict(bytes(ethernet() / ip(self._family) / header / Raw(b"\x40" * 40)))

    def verdict(self, frame: bytes) -> str:
        """Returns the program's verdict, after asserting that both explanations predicted it."""
        host, run = self.host, self.host.namespace.run
        if self._live is None:
            self._live = run(self._stack.enter_context, live_snapshot(host.plane.settings.pins))
            assert self._live is not None
        explained = [
            run(explain, frame) for explain in (self._live.explain, host.plane.queries.explain)
        ]
        real = host.run(frame)
        host.clock.advance(FRAME_INTERVAL_S)
        assert [(explanation.ending, explanation.action) for explanation in explained] == [
            (real.ending, real.action)
        ] * 2
        self.steps = [step.name for step in explained[0].steps]
        return real.ending

    def recorded_resets(self) -> list[tuple[int, int]]:
        records = unpack_records(bytes(self.host.plane.maps.anomalies.read(100)))
        return [
            (record.reset_cause, record.host)
            for record in records
            if record.kind == EventKind.RESET and record.client_port == self._port
        ]


@pytest.fixture(scope="module")
def attached(pair: Pair) -> Iterator[HostUnderTest]:
    """Yields a data path whose programs and explanations read the same frozen clock."""
    with host_under_test(pair[0], is_frozen=True) as host, pytest.MonkeyPatch.context() as patch:
        patch.setattr(live_explain, "time", SimpleNamespace(monotonic_ns=lambda: host.clock.now_ns))
        host.set_flood()
        host.namespace.run(host.plane.attach_packets)
        host.remembers_misses = True
        yield host


@pytest.fixture(params=[4, pytest.param(6, marks=pytest.mark.full)], ids=["IPv4", "IPv6"])
def client(attached: HostUnderTest, request: pytest.FixtureRequest) -> Iterator[Client]:
    maps, owners = attached.plane.maps, attached.plane.owners
    config, template = maps.config, owners.state(PEER)[2]
    attached.plane.maps.heartbeat(attached.clock.now_ns)
    with ExitStack() as stack:
        yield Client(attached, request.param, stack)
    owners.regain(PEER)
    owners.set_template(PEER, template)
    maps.publish(config)
    maps.lost_clients.set_complete(0)
    attached.forget_probes()


def wait_out_timeouts(host: HostUnderTest) -> None:
    """The program measures a client's wait up to the heartbeat, so no real time has to pass."""
    host.plane.maps.heartbeat(host.clock.now_ns + 2 * HOUR_NS)


def stop_agent(host: HostUnderTest) -> None:
    host.plane.maps.publish(host.plane.maps.config._replace(silence_s=0))
    host.set_agent(False)


def exhaust(host: HostUnderTest, limit: int) -> None:
    maps = host.plane.maps
    intervals = tuple(HOUR_NS * (index == limit) for index in range(4))
    maps.publish(maps.config._replace(rate_interval_ns=intervals, rate_burst_ns=0))
    full_at = host.clock.now_ns + HOUR_NS
    maps.by_name["rate_limits"].update(limit.to_bytes(4, "little"), full_at.to_bytes(8, "little"))


def alive(_owners: OwnerStates, _policy: int) -> None:
    pass


def down(owners: OwnerStates, policy: int) -> None:
    owners.lose(PEER)
    owners.set_fate(PEER, policy)


def unreachable(owners: OwnerStates, policy: int) -> None:
    owners.set_template(PEER, None)
    owners.set_fate(PEER, policy, is_cut_off=True)


def restarted(owners: OwnerStates, policy: int) -> None:
    owners.new_epoch(PEER)
    owners.drop_previous(PEER)
    owners.set_fate(PEER, policy)


def returned(owners: OwnerStates, policy: int) -> None:
    down(owners, policy)
    owners.regain(PEER)


# The owner's state and reset policy; the verdicts after the timeouts for an ACK, for retransmitted
# data and for a RST; and the recorded cause.
STATES: Final = {
    "alive": (alive, 0, ["stray_forwarded"] * 3, None),
    "returned": (returned, RESET, ["stray_forwarded"] * 3, None),
    "down, grace period": (down, HOLD, [FLOODED, FLOODED, WAITS], None),
    "down": (down, RESET, [PASSED, PASSED, WAITS], ResetCause.OWNER_DOWN),
    "down, unconfirmed": (
        down, RESET_ON_RETRANSMIT, [FLOODED, PASSED, WAITS], ResetCause.OWNER_DOWN
    ),
    "down, forgotten": (down, 0, [FLOODED] * 3, None),
    "unreachable, grace period": (unreachable, HOLD, [FLOODED, FLOODED, WAITS], None),
    "unreachable": (
        unreachable, RESET_ON_RETRANSMIT, [FLOODED, PASSED, WAITS], ResetCause.OWNER_UNREACHABLE
    ),
    "restarted": (restarted, RESET, [PASSED, PASSED, WAITS], ResetCause.OWNER_RESTARTED),
}  # fmt: skip


@pytest.mark.parametrize(("change", "policy", "verdicts", "cause"), STATES.values(), ids=STATES)
def test_explain_predicts_the_verdict_in_each_state_of_the_owner(
    client: Client,
    change: Callable[[OwnerStates, int], None],
    policy: int,
    verdicts: list[str],
    cause: ResetCause | None,
) -> None:
    client.belongs_to_peer()
    change(client.host.plane.owners, policy)
    early = {client.data(), client.data(), client.datagram()}
    assert early == {"stray_forwarded" if change in (alive, returned) else FLOODED}
    wait_out_timeouts(client.host)
    assert [client.empty("A"), client.data(), client.empty("R")] == verdicts
    assert client.recorded_resets() == ([(cause, PEER)] if cause else [])
    assert cause is None or cause.name.lower() in client.steps
    client.host.clock.advance(CLAIM_DELAY_S)  # The rule for unclaimed datagrams reads the clock.
    client.datagram()
    client.data(seq=1 << 30)  # The client has reused its port.
    client.empty("S")


def test_explain_shows_that_new_data_restarts_the_clients_timeout(client: Client) -> None:
    client.belongs_to_peer()
    unreachable(client.host.plane.owners, RESET_ON_RETRANSMIT)
    flooded_at_ns = client.host.clock.now_ns
    assert client.data() == FLOODED
    # The timeout, which is half of the fixture's grace period, has just ended for that segment.
    client.host.plane.maps.heartbeat(flooded_at_ns + HOUR_NS // 2)
    assert (
        client.host.namespace.run(client.host.plane.queries.explain, client.frame()).ending
        == PASSED
    )
    assert client.data(seq=11) == FLOODED
    assert "lost_too_early" in client.steps


@pytest.mark.parametrize(
    ("limit", "verdict"), [(LIMIT_NEW, WAITS), (LIMIT_SEEN, "miss_over_budget_seen")]
)
def test_explain_reads_the_rate_limits_for_a_failed_owner(
    client: Client, limit: int, verdict: str
) -> None:
    client.belongs_to_peer()
    down(client.host.plane.owners, HOLD)
    assert client.data() == FLOODED
    exhaust(client.host, limit)
    if limit == LIMIT_NEW:
        assert client.data() == FLOODED
        wait_out_timeouts(client.host)
    assert client.data() == verdict


def test_explain_predicts_the_reset_of_an_unclaimed_session(client: Client) -> None:
    assert [client.data(), client.data()] == [FLOODED] * 2
    assert "searching" in client.steps
    client.host.plane.maps.lost_clients.set_complete(client.host.clock.now_ns)
    assert [client.empty("A"), client.data()] == [FLOODED, UNOWNED_VERDICT]
    assert client.recorded_resets() == [(ResetCause.UNCLAIMED, UNOWNED)]


def test_explain_predicts_the_reset_while_no_agent_runs(client: Client) -> None:
    client.belongs_to_peer()
    down(client.host.plane.owners, HOLD)
    stop_agent(client.host)
    assert [client.data(), client.data()] == [FLOODED, UNOWNED_VERDICT]
    assert client.steps[-2:] == ["policy_lapsed", "no_agent"]
    assert client.recorded_resets() == [(ResetCause.NO_AGENT, PEER)]


def test_explain_predicts_that_a_frame_for_another_host_is_passed(client: Client) -> None:
    mac = bytes.fromhex("02aabbccddee")
    client.host.plane.maps.by_name["other_macs"].update(mac + bytes(2), bytes(4))
    assert client.verdict(mac + client.frame()[6:]) == "passed_other_host"


def test_explain_notes_the_state_that_it_does_not_read(client: Client) -> None:
    host = client.host

    def last_step(frame: bytes) -> str:
        return str(host.namespace.run(host.plane.queries.explain, frame).steps[-1].name)

    assert last_step(client.frame()) == "fits"
    exhaust(host, LIMIT_NEW)
    assert last_step(client.frame()) == "maybe_over_limit"
    client.belongs_to_peer()
    assert last_step(client.frame("S", b"")) == "maybe_repeated_syn"
    stop_agent(host)
    assert last_step(client.frame()) == "maybe_repeated_data"


@pytest.mark.needs
def test_live_steps_have_names_of_their_own() -> None:
    assert not LIVE_WORDINGS.keys() & WORDINGS.keys()
