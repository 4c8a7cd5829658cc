# SPDX-License-Identifier: BSD-2-Clause
"""Tests how long each fault must last before the policy acts on it."""

from collections import Counter
from dataclasses import fields, replace
from types import SimpleNamespace

import pytest

from pyxdp_gossip.agent.announce.debounce import LOST_AFTER_NS, Debouncer
from pyxdp_gossip.agent.announce.facts import Facts, ServiceFacts
from pyxdp_gossip.agent.announce.policy import READY, Decision, Marker, Route
from pyxdp_gossip.agent.proxy_state import listeners as servers
from pyxdp_gossip.linux import cpu_budget
from pyxdp_gossip.linux.netlink.nat_rules import DnatScope
from pyxdp_gossip.session import Service
from tests.server_probe import ServerProbe
from tests.unit.agent.announce.pop_model import DOWN, SERVES, UP, VIPS, State, facts_of

HEALTHY = facts_of(1, State((SERVES,)))
ANNOUNCED = Decision({VIPS[0]: Route(READY)}, "", ready_file=Marker.PRESENT)


def with_service(**changes):
    return replace(HEALTHY, services=(replace(HEALTHY.services[0], **changes),))


def read_at(time):
    return lambda _slot: time


def running():
    debouncer = Debouncer()
    debouncer.lasting(HEALTHY, ANNOUNCED, 0, read_at(0))
    return debouncer


FAULTS = {
    "missing": replace(HEALTHY, missing="its address"),
    "accepts": with_service(accepts=False),
    "lacks_vip": with_service(lacks_vip=True),
}
AT_ONCE = {
    "is_draining": replace(HEALTHY, is_draining=True),
    "wants_drain": replace(HEALTHY, wants_drain=True),
    "is_stopping": replace(HEALTHY, is_stopping=True),
    "check": with_service(check=DOWN),  # It has already failed `fall` times.
}
SETTINGS_AND_JOIN = {"host", "services", "slot", "vip", "if_all_fail", "is_synced", "waits_for"}
each_fault = pytest.mark.parametrize("faulty", FAULTS.values(), ids=FAULTS)


def test_each_fact_is_either_delayed_or_no_observed_fault():
    names = {field.name for kind in (Facts, ServiceFacts) for field in fields(kind)}
    assert names == FAULTS.keys() | AT_ONCE.keys() | SETTINGS_AND_JOIN


@each_fault
def test_fault_counts_once_it_has_lasted_without_a_pause(faulty):
    debouncer, limit = running(), LOST_AFTER_NS
    for now, observed, lasting in [
        (0, faulty, HEALTHY),
        (limit - 1, faulty, HEALTHY),
        (limit, HEALTHY, HEALTHY),
        (limit + 1, faulty, HEALTHY),
        (2 * limit + 1, faulty, faulty),
        (2 * limit + 2, HEALTHY, HEALTHY),
    ]:
        assert debouncer.lasting(observed, ANNOUNCED, now, read_at(now)) == lasting


@each_fault
def test_fault_does_not_grow_older_while_the_kernel_is_not_read(faulty):
    debouncer, late = running(), 10 * LOST_AFTER_NS
    assert all(
        debouncer.lasting(faulty, ANNOUNCED, now, read_at(0)) == HEALTHY for now in (0, late)
    )
    assert debouncer.lasting(faulty, ANNOUNCED, late, read_at(late)) == faulty


@pytest.mark.parametrize(("protocol", "counts"), [("tcp", True), ("udp", False)])
def test_missing_listener_grows_older_only_with_the_readings_of_its_protocol(
    monkeypatch, protocol, counts
):
    """The UDP listeners are expensive, so that they are read only once."""
    spent = Counter()

    def listener_devices(read, _ports):
        spent[read] += LOST_AFTER_NS * (read == "udp")
        return {}

    monkeypatch.setattr(servers, "listener_devices", listener_devices)
    monkeypatch.setattr(servers, "dnat_scope", DnatScope)
    clock = SimpleNamespace(thread_time_ns=spent.total, monotonic_ns=spent.total)
    monkeypatch.setattr(cpu_budget, "time", clock)
    services = {name: Service(HEALTHY.services[0].vip, 443, name) for name in ("tcp", "udp")}
    probe, debouncer = ServerProbe(services.values()), running()
    faulty = with_service(slot=probe.slots[services[protocol]], accepts=False)
    for now in (1, 1 + LOST_AFTER_NS):
        probe.servers.poll(now, is_urgent=True)
        lasting = debouncer.lasting(faulty, ANNOUNCED, now, probe.servers.read_at)
    assert (lasting == faulty) == counts


@each_fault
def test_fault_counts_at_once_where_nothing_is_announced(faulty):
    assert running().lasting(faulty, Decision(), 0, read_at(0)) == faulty


@each_fault
def test_restart_of_the_agent_hides_no_fault(faulty):
    debouncer = Debouncer()
    debouncer.lasting(replace(HEALTHY, is_synced=False), ANNOUNCED, 0, read_at(0))
    assert debouncer.lasting(faulty, ANNOUNCED, 1, read_at(1)) == faulty


@pytest.mark.parametrize("facts", AT_ONCE.values(), ids=AT_ONCE)
def test_orders_and_failed_checks_are_not_delayed(facts):
    assert running().lasting(facts, ANNOUNCED, 0, read_at(0)) == facts


@pytest.mark.parametrize(("check", "counts"), [(UP, True), (DOWN, False)])
def test_refusal_counts_with_the_check_that_it_takes_down(check, counts):
    debouncer, stopped = running(), with_service(accepts=False, check=DOWN)
    debouncer.lasting(with_service(check=check), ANNOUNCED, 0, read_at(0))
    assert (debouncer.lasting(stopped, ANNOUNCED, 1, read_at(1)) == stopped) == counts
