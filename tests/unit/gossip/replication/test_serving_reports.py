# SPDX-License-Identifier: BSD-2-Clause
"""Tests that each host learns the state of its peers' services, in its own slots."""

from dataclasses import replace

from pyxdp_gossip.gossip.events import Leave, ServicesChanged, ServingUpdated
from pyxdp_gossip.gossip.wire.codec import DATAGRAM_MIN, TAG_BYTES, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType
from pyxdp_gossip.gossip.wire.messages import ServingReport
from tests.unit.gossip.scripted_pop import HTTP, HTTPS, ScriptedPop

REPORT = ServingReport(bytes([3, 1]), is_available=True, is_ready=True, is_draining=False)


def report(pop, host, **changes):
    host.core.handle_event(ServingUpdated(replace(REPORT, **changes)), pop.now)
    pop.run(50)


def seen_by(host):
    return host.core.members()[0].serving


def test_report_is_translated_and_reaches_a_host_that_joins_later():
    pop = ScriptedPop()
    report(pop, pop.start(1))
    pop.run(20_000)
    second = pop.start(2, services={1: HTTPS, 3: HTTP})
    pop.run(100)
    assert seen_by(second).states == bytes([0, 3, 0, 1])


def test_lost_report_is_repeated_and_an_old_one_is_ignored():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    report(pop, first)
    pop.loses = lambda *_: True
    report(pop, first, is_draining=True)
    pop.loses = lambda *_: False
    assert not seen_by(second).is_draining
    pop.run(1000)
    old = encode_message(replace(REPORT, generation=1, serial=1))
    pop.forge(first, DatagramType.MEMBERSHIP, old)
    pop.run(10)
    assert seen_by(second).is_draining


def test_requests_of_two_hosts_get_replies_that_show_each_other_despite_a_loss():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.loses = lambda *_: True
    report(pop, first, request=11)
    report(pop, second, request=22)
    pop.loses = lambda *_: False
    pop.run(1000)
    assert (seen_by(second).request, seen_by(second).reply_to) == (11, 22)
    report(pop, second)
    assert (seen_by(first).request, seen_by(first).reply_to) == (0, 11)


def test_report_outlasts_a_restart_but_not_a_leave():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    report(pop, first)
    first = pop.start(1, adopted=first)
    pop.run(1000)
    assert seen_by(second).is_ready
    report(pop, first, is_ready=False)
    assert not seen_by(second).is_ready
    first.core.handle_event(Leave(), pop.now)
    pop.run(50)
    assert seen_by(second) is None


def test_service_does_not_inherit_the_state_of_its_slot():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    report(pop, first)
    first.core.handle_event(ServicesChanged({0: HTTPS}), pop.now)
    first.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.run(50)
    assert seen_by(second).states == bytes([3, 0])


def test_report_of_the_most_services_fits_into_the_smallest_datagram():
    payload = encode_message(replace(REPORT, states=bytes([3]) * 4096))
    assert HEADER.size + len(payload) + TAG_BYTES <= DATAGRAM_MIN
