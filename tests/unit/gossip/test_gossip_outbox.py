# SPDX-License-Identifier: BSD-2-Clause
"""Tests which queued messages the outbox combines into one datagram."""

from __future__ import annotations

from ipaddress import ip_address

from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.state.counters import CounterSet
from pyxdp_gossip.gossip.state.outbox import Destination, Outbox
from pyxdp_gossip.gossip.wire.codec import CAPACITY_MAX
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import (
    Batch,
    Heartbeat,
    Hello,
    HostState,
    Leaving,
    MemberEntry,
    Members,
    Message,
    Services,
    Welcome,
)
from tests.unit.gossip.scripted_pop import HTTPS, KEYS

NEWCOMER = ("10.8.0.2", 7946)
ANOTHER = ("10.8.0.3", 7946)
HEARTBEAT = Heartbeat(
    state=HostState.ACTIVE,
    tunnel_port=6080,
    last_batch=0,
    address=ip_address("10.8.0.1"),
    digest=0,
    sessions=0,
)
HELLO, WELCOME = Hello(1, pull=False), Welcome(2, 2, 9)
SERVICES = Services(0, ((0, HTTPS),))


def sent(
    *datagrams: tuple[Destination, list[Message]], kind: DatagramType = DatagramType.MEMBERSHIP
) -> list[tuple[Destination, list[Message]]]:
    """Queues the datagrams in order, and returns the messages that a receiver decodes."""
    envelope = Envelope(1, 1, 1, keys=KEYS)
    outbox = Outbox(envelope, CounterSet())
    for destination, messages in datagrams:
        outbox.put(destination, kind, *messages)
    reader = Envelope(2, 1, 1, keys=KEYS)
    return [(to, reader.read(data)[1]) for to, data in outbox.pop_datagrams()]


def test_hello_welcome_and_services_share_a_datagram_and_a_heartbeat() -> None:
    greetings = sent(
        (NEWCOMER, [HEARTBEAT, HELLO]), (NEWCOMER, [HEARTBEAT, WELCOME]), (NEWCOMER, [SERVICES])
    )
    assert greetings == [(NEWCOMER, [HEARTBEAT, HELLO, WELCOME, SERVICES])]


def test_datagrams_to_different_hosts_and_repeated_leaves_are_not_merged() -> None:
    apart = [(NEWCOMER, [HEARTBEAT, HELLO]), (ANOTHER, [HEARTBEAT, HELLO])]
    assert sent(*apart) == apart
    leaves: list[tuple[Destination, list[Message]]] = [(None, [Leaving()]), (None, [Leaving()])]
    assert sent(*leaves) == leaves


def test_message_that_does_not_fit_gets_its_own_datagram() -> None:
    entry = MemberEntry(3, 6080, 1, ip_address("10.8.0.3"))
    messages = [HEARTBEAT, WELCOME, Members((entry,) * CAPACITY_MAX.members)]
    assert sent((NEWCOMER, messages), (NEWCOMER, [SERVICES])) == [
        (NEWCOMER, messages),
        (NEWCOMER, [SERVICES]),
    ]


def test_heartbeat_shares_the_datagram_of_a_batch_but_the_next_batch_does_not() -> None:
    first, second = Batch(1, 10), Batch(2, 20)
    logged = sent((None, [first]), (None, [HEARTBEAT]), (None, [second]), kind=DatagramType.LOG)
    assert logged == [(None, [first, HEARTBEAT]), (None, [second])]
