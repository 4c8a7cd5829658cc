# SPDX-License-Identifier: BSD-2-Clause
"""Runs the golden packets through the XDP program, and compares mutated ones with the model."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from tests.golden.observed import ALL_SLOTS, observed_rows
from tests.golden.packets import ip, tcp, udp
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import HOP_MARK, RELAY_MARK, tunnelled
from tests.golden.world import OWN_MAC, PEER, PEER_WITHOUT_TEMPLATE, ROUTES, State, golden_world
from tests.kernel.dataplane_fixture import HostUnderTest, host_under_test, make_pair, own_namespaces
from tests.kernel.namespaces import connect
from tests.kernel.xdp.golden_check import ROWS, check_golden
from tests.model.data_path import World, run
from tests.mutations import ETHERNET_BYTES, fuzzed_frames

SHORT = [row.frame for row in ROWS if 30 < len(row.frame) < 1000]
MUTATIONS = 4000


@pytest.fixture(scope="module")
def golden_host() -> Iterator[HostUnderTest]:
    """Yields one data path for all golden packets of this module. Its namespace has no sockets."""
    with own_namespaces() as make:
        inside, _ = make_pair(make, connect)
        with host_under_test(inside) as host:
            yield host


@pytest.fixture(scope="module")
def groupless() -> Iterator[HostUnderTest]:
    """Yields a data path without a flood group or a loop, which can relay misses to one host."""
    with own_namespaces() as make:
        inside, _ = make_pair(make, connect)
        with host_under_test(inside, flood_group=None) as host:
            inside.run(host.plane.program_config.set_own_mac, OWN_MAC)
            inside.run(host.plane.peers.set_flood_copies, [PEER, PEER_WITHOUT_TEMPLATE])
            yield host


def groupless_world() -> World:
    return replace(golden_world(flood=False), flood_group=IPv4Address(0), relay=ROUTES[PEER])


def check_with_model(host: HostUnderTest, world: World, frames: Sequence[bytes]) -> Counter[str]:
    """Asserts that each frame gets the model's verdict and bytes; returns the verdict counts."""
    counted: Counter[str] = Counter()
    world = replace(world, has_earlier_connections=False)
    for frame, verdict in zip(frames, host.run_all(frames), strict=True):
        ending, output = run(world, frame)
        assert verdict.ending == ending, frame.hex()
        assert verdict.action == "drop" or verdict.frame == output, frame.hex()
        counted[ending] += 1
    return counted


def test_bpf_program_matches_the_golden_packets_without_a_flood_template(
    golden_host: HostUnderTest,
) -> None:
    golden_host.unset_flood()
    check_golden(golden_host, [row for row in ROWS if not row.flood])


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_bpf_program_matches_the_golden_packets(golden_host: HostUnderTest, alive: bool) -> None:
    golden_host.set_flood()
    golden_host.set_agent(alive)
    check_golden(golden_host, [row for row in ROWS if row.flood and row.agent_alive == alive])


@pytest.fixture(scope="module")
def observing() -> Iterator[HostUnderTest]:
    """Yields a data path whose services are all in observe mode."""
    with own_namespaces() as make:
        inside, _ = make_pair(make, connect)
        with host_under_test(inside, replace(golden_world(), observed=ALL_SLOTS)) as host:
            only_observe(host, ALL_SLOTS)
            yield host


def only_observe(host: HostUnderTest, slots: frozenset[int]) -> None:
    """Puts the services in these slots into observe mode, and lets all others forward."""
    host.plane.change_services(
        {
            replace(service, forward="observe" if slot in slots else "on"): slot
            for service, slot in host.plane.settings.services.items()
        }
    )


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_observe_mode_passes_packets_unchanged(observing: HostUnderTest, alive: bool) -> None:
    observing.set_flood()
    observing.set_agent(alive)
    check_golden(observing, [row for row in observed_rows() if row.agent_alive == alive])


@pytest.mark.slow
def test_mix_of_observing_and_forwarding_services_matches_the_model(
    observing: HostUnderTest,
) -> None:
    some = frozenset({0, 3, 5})
    only_observe(observing, some)
    observing.set_flood()
    observing.set_agent(True)
    frames = fuzzed_frames(SHORT, MUTATIONS, random.Random(24))
    counted = check_with_model(observing, replace(golden_world(), observed=some), frames)
    assert min(counted["observed_stray"], counted["stray_forwarded"]) > 10


def test_misses_are_relayed_without_a_group_and_a_loop(
    groupless: HostUnderTest,
) -> None:
    frames = [row.frame for row in ROWS if len(row.frame) >= ETHERNET_BYTES]
    frames += fuzzed_frames(frames, MUTATIONS // 4, random.Random(7946))
    counted = check_with_model(groupless, groupless_world(), frames)
    assert counted["miss_relayed"] > 100
    assert counted["syn_returned"] > 10
    assert counted["miss_flooded"] + counted["misdirected_flooded"] == 0


@pytest.mark.parametrize("family", [4, 6])
def test_relay_that_cannot_flood_sends_one_copy_to_the_owner_in_its_table(
    groupless: HostUnderTest, family: int
) -> None:
    def endings(mark: int, *states: State) -> Counter[str]:
        packets = [ip(family) / kind(state) for state in states for kind in (tcp, udp)]
        frames = [tunnelled(packet, mark=mark) for packet in packets]
        return check_with_model(groupless, groupless_world(), frames)

    assert endings(RELAY_MARK, State.OTHER) == {"misdirected_flooded": 2}
    assert endings(RELAY_MARK | HOP_MARK, State.OTHER) == {"misdirected_dropped": 2}
    nowhere = State.ABSENT, State.DEAD, State.NO_TEMPLATE, State.UNOWNED_MARK
    assert endings(RELAY_MARK, *nowhere) == {"misdirected_dropped": 8}


def test_malformed_frames_get_the_models_verdict(golden_host: HostUnderTest) -> None:
    golden_host.set_flood()
    golden_host.set_agent(True)
    source = random.Random(6040)
    frames = fuzzed_frames(SHORT, MUTATIONS, source)
    frames += fuzzed_frames([row.frame for row in too_big_rows()], MUTATIONS, source)
    counted = check_with_model(golden_host, golden_world(), frames)
    assert min(counted["too_big_answered"], counted["too_big"]) > 100
