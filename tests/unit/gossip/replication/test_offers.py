# SPDX-License-Identifier: BSD-2-Clause
"""Tests that each host learns which services the others offer, in its own slots."""

from pyxdp_gossip.gossip.events import OffersChanged, OffersUpdated, ServicesChanged
from pyxdp_gossip.gossip.wire.codec import DATAGRAM_MIN, TAG_BYTES, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType
from pyxdp_gossip.gossip.wire.messages import IdleOffers, Offers
from tests.unit.gossip.scripted_pop import HTTP, HTTPS, ScriptedPop


def offered(host, by):
    events = [
        event for event in host.events if isinstance(event, OffersChanged) and event.host == by
    ]
    return set(events[-1].slots) if events else set()


def offer(pop, host, *slots):
    host.core.handle_event(OffersUpdated(frozenset(slots)), pop.now)
    pop.run(50)


def test_offers_are_translated_and_reach_a_host_that_joins_later():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    offer(pop, first, 1)
    assert offered(second, by=1) == {1}
    pop.run(20_000)
    third = pop.start(3, services={7: HTTP})
    pop.run(100)
    assert offered(third, by=1) == {7}


def test_lost_offers_are_repeated_and_old_ones_are_ignored():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    offer(pop, first, 0)
    pop.loses = lambda *_: True
    offer(pop, first, 1)
    pop.loses = lambda *_: False
    assert offered(second, by=1) == {0}
    pop.run(1000)
    assert offered(second, by=1) == {1}
    pop.forge(first, DatagramType.MEMBERSHIP, encode_message(Offers(1, 1, frozenset({0}))))
    pop.run(10)
    assert offered(second, by=1) == {1}


def test_a_service_does_not_inherit_the_offer_of_its_slot():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    offer(pop, first, 0, 1)
    first.core.handle_event(ServicesChanged({0: HTTPS}), pop.now)
    first.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.run(50)
    assert offered(second, by=1) == {0}


def test_a_restarted_agent_offers_nothing():
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    offer(pop, first, 0)
    pop.start(1, adopted=first)
    pop.run(1000)
    assert offered(second, by=1) == set()


def test_a_host_that_never_offers_sends_nothing():
    pop = ScriptedPop()
    first, _ = pop.start_all(1, 2)
    first.core.handle_event(OffersUpdated(frozenset()), pop.now)
    assert first.core.datagrams_to_send(pop.now) == []


def test_idle_offers_are_translated_repeated_and_replaced_with_their_offers():
    def last_change(host):
        return [event for event in host.events if isinstance(event, OffersChanged)][-1]

    pop = ScriptedPop()
    first = pop.start(1)
    second = pop.start(2, services={7: HTTP, 8: HTTPS})
    pop.run(2000)
    pop.loses = lambda *_: True
    first.core.handle_event(OffersUpdated(frozenset({0, 1}), idle=frozenset({1})), pop.now)
    pop.run(50)
    pop.loses = lambda *_: False
    pop.run(1000)
    assert last_change(second) == OffersChanged(1, frozenset({7, 8}), frozenset({7}))
    offer(pop, first, 0, 1)
    assert last_change(second) == OffersChanged(1, frozenset({7, 8}))


def test_the_most_offers_and_their_idle_ones_fit_into_the_smallest_datagram():
    every = frozenset(range(4096))
    payload = encode_message(IdleOffers(1, 1, every)) + encode_message(Offers(1, 1, every))
    assert HEADER.size + len(payload) + TAG_BYTES <= DATAGRAM_MIN
