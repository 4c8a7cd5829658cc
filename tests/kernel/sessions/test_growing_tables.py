# SPDX-License-Identifier: BSD-2-Clause
"""Tests the growth of an attached session table, step by step and with failures."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from pyxdp_gossip._native import buckets_for
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.dataplane import table_growth
from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.agent.dataplane.maps.pins import remove_maps
from pyxdp_gossip.agent.log.adapter import ErrorThrottle, log_of
from pyxdp_gossip.agent.sessions.table_sizes import HEADROOM, RETRY_NS, TableSizes
from pyxdp_gossip.config.config import TableConfig
from pyxdp_gossip.linux.bpf.libbpf import lru_size, possible_cpus
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import CLIENTS, PEER, State, session_key
from tests.kernel.called_program import called_program, link_ids
from tests.kernel.dataplane_fixture import (
    OUTSIDE,
    TCP_SLOTS,
    HostUnderTest,
    host_under_test,
    make_pair,
    settings,
)
from tests.kernel.namespaces import Namespace, command
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SERVICES = settings("").services
SESSIONS = settings("").sessions_max[4]
PORTS = range(10_000, 10_000 + SESSIONS * 9 // 10)  # These sessions are enough to start a growth.


@pytest.fixture
def crowded(
    netns: Callable[[str], Namespace], veth: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> Iterator[HostUnderTest]:
    """Yields an attached data path with only TCP services, whose IPv4 table needs to grow."""
    monkeypatch.setattr(TableConfig, "grows", lambda _table, _family: True)
    inside, outside = make_pair(netns, veth)
    outside.ip(f"link set {OUTSIDE} down")  # The program must see only the test's frames.
    services = {service: slot for service, slot in SERVICES.items() if service.protocol == "tcp"}
    with host_under_test(inside, services=services) as host:
        inside.run(host.plane.attach_packets)
        add_sessions(host, PORTS)
        yield host


def add_sessions(host: HostUnderTest, ports: range) -> None:
    """Enters a peer's sessions into the IPv4 table."""
    for port in ports:
        host.plane.table4.put(session_key(CLIENTS[4], port, TCP_SLOTS[4]), PEER)


def table_sizes(host: HostUnderTest, announced: int = 0) -> TableSizes:
    """Returns the agent's part that grows the tables, in a POP with `announced` sessions."""
    plane, log = host.plane, log_of(None)
    services, slots = plane.settings.by_slot, dict(plane.settings.services)
    context = AgentContext(
        plane.settings.config, plane, services, slots, log, ErrorThrottle(log), lambda _event: None
    )
    return TableSizes(context, lambda: announced)


def wait_loaded(host: HostUnderTest) -> None:
    growth = host.plane.growth
    assert growth is not None
    wait_for(lambda: not growth.is_loading, "the load of the programs")


def grow(host: HostUnderTest, sizes: TableSizes, now: int) -> None:
    """Starts or resumes a growth, and advances it until it ends or fails."""
    sizes.check(now)
    wait_loaded(host)
    while host.namespace.run(sizes.advance, now):
        pass


def bpftool(*words: object):
    return json.loads(command("bpftool", "-j", *map(str, words)))


def attached_capacity(host: HostUnderTest, name: str) -> int:
    """Returns the size of a pinned map, and asserts that the attached XDP program uses that map."""
    pins = host.plane.settings.pins
    program = called_program(pins)
    pinned = bpftool("map", "show", "pinned", pins / "maps" / name)
    assert pinned["id"] in bpftool("prog", "show", "id", program)["map_ids"], name
    return pinned["max_entries"]


def assert_forwarded(host: HostUnderTest, ports: range = PORTS[::30]) -> None:
    frames = [bytes(ethernet() / ip(4) / tcp(State.ABSENT, sport=port)) for port in ports]
    assert {verdict.ending for verdict in host.run_all(frames)} == {"stray_forwarded"}


def assert_grown(host: HostUnderTest, sessions: int) -> None:
    """Asserts that the attached program has a table for `sessions`, with the earlier entries."""
    assert host.plane.growth is None
    assert attached_capacity(host, "sessions4") == 1 + buckets_for(sessions)  # One is the header.
    assert_forwarded(host)


def test_growth_is_retried_after_the_kernel_refused_the_map(
    crowded: HostUnderTest, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    plane, sizes = crowded.plane, table_sizes(crowded)
    load_larger = plane.maps.load_larger
    with monkeypatch.context() as patch:
        # The kernel refuses an array without elements.
        patch.setattr(plane.maps, "load_larger", lambda family, _buckets: load_larger(family, -1))
        grow(crowded, sizes, 0)
    assert "the session table cannot grow" in caplog.text
    assert plane.settings.sessions_max[4] == SESSIONS
    assert_forwarded(crowded)
    sizes.check(RETRY_NS - 1)
    assert plane.growth is None
    grow(crowded, sizes, RETRY_NS)
    assert_grown(crowded, HEADROOM * plane.table4.open_sessions)


def test_growth_resumes_after_its_last_stage_failed(
    crowded: HostUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    plane, sizes = crowded.plane, table_sizes(crowded)
    sessions, later = plane.table4.open_sessions, range(20_000, 20_010)
    remove_maps(plane.settings.pins)  # Without its folder, the larger map cannot be pinned.
    grow(crowded, sizes, 0)
    assert "the session table cannot grow" in caplog.text
    add_sessions(crowded, later)
    assert_forwarded(crowded, later)
    crowded.namespace.run(plane.reattach)
    grow(crowded, sizes, RETRY_NS - 1)
    assert plane.growth is not None
    grow(crowded, sizes, RETRY_NS)
    assert_grown(crowded, HEADROOM * sessions)


def test_full_table_grows_at_once_for_the_sessions_that_it_refused(crowded: HostUnderTest) -> None:
    announced = 10 * SESSIONS
    sizes = table_sizes(crowded, announced + crowded.plane.table6.open_sessions)
    with pytest.raises(OSError, match="No space left"):
        add_sessions(crowded, range(20_000, 20_000 + SESSIONS))
    grow(crowded, sizes, 0)
    assert_grown(crowded, HEADROOM * announced)


def test_copy_that_pauses_continues_until_the_table_has_grown(
    crowded: HostUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_growth, "STEP_S", 0)
    plane, port = crowded.plane, 20_000
    plane.begin_growth(4, buckets_for(4 * SESSIONS))
    while not crowded.namespace.run(plane.continue_growth):
        add_sessions(crowded, range(port, port + 1))
        port += 1
    assert_grown(crowded, 4 * SESSIONS)
    assert_forwarded(crowded, range(20_000, port))


def test_first_udp_service_during_a_growth_gets_its_maps(crowded: HostUnderTest) -> None:
    plane = crowded.plane
    link = plane.settings.pins / "xdp"
    entry = link_ids(link)["prog_id"]
    plane.begin_growth(4, buckets_for(4 * SESSIONS))
    wait_loaded(crowded)  # The growth's programs now refer to the small UDP maps.
    crowded.namespace.run(plane.change_services, SERVICES)
    while not crowded.namespace.run(plane.continue_growth):
        pass
    assert_grown(crowded, 4 * SESSIONS)
    assert link_ids(link)["prog_id"] == entry, "the driver must not get a new program"
    capacities = udp_maps.capacities(plane.settings)
    assert min(capacities.values()) > udp_maps.CAPACITY_MIN
    for name in ("answered_clients", "answered_ids"):
        assert attached_capacity(crowded, name) == lru_size(capacities[name], possible_cpus())
