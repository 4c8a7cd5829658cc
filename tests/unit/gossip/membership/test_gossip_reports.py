# SPDX-License-Identifier: BSD-2-Clause
"""Tests the health reports between hosts: when they are sent, and the clock skew they reveal."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.events import ReportUpdated
from pyxdp_gossip.gossip.membership.reports import RESEND_EVERY
from pyxdp_gossip.gossip.sealing import fingerprint
from pyxdp_gossip.gossip.wire.codec import CAPACITY_MAX, decode_payload, encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType, decode_header, is_urgent
from pyxdp_gossip.gossip.wire.messages import HostReport, MemberEntry, Members, Problem
from tests.unit.gossip.scripted_pop import MS, WALL_OFFSET_NS, ScriptedHost, ScriptedPop

REPORT = HostReport(0, 0, 0, 0, 0, 0, True, (1, 0, 0))
VERSION = "0.1.0.post20261221103544+1015.g007fecf"


def publish_report(
    pop: ScriptedPop, sender: ScriptedHost, receiver: ScriptedHost, report: HostReport
) -> HostReport | None:
    """Publishes the report at `sender`, and returns the report that `receiver` then has."""
    report = replace(report, wall_ms=(WALL_OFFSET_NS + pop.now) // MS)
    sender.core.handle_event(ReportUpdated(report), pop.now)
    pop.run(150)
    return receiver.core.members()[0].report


def test_unchanged_report_is_resent_periodically() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    received = [publish_report(pop, first, second, REPORT) for _ in range(2 * RESEND_EVERY + 1)]
    assert [
        report is not before for before, report in zip([None, *received], received, strict=False)
    ] == [number == 1 or number % RESEND_EVERY == 0 for number in range(2 * RESEND_EVERY + 1)]


def test_changed_report_is_sent_at_once() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    for problems in (0, 1, 0):
        received = publish_report(pop, first, second, replace(REPORT, problems=problems))
        assert received is not None
        assert received.problems == problems


def test_readiness_change_is_sent_as_urgent() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    changes = ({}, {"problems": 1}, {"is_ready": False}, {"is_ready": False}, {})
    called = []
    for change in changes:
        before = len(pop.recorded)
        publish_report(pop, first, second, replace(REPORT, **change))  # type: ignore[arg-type]
        sent = [data for data in pop.recorded[before:] if decode_header(data).sender == 1]
        called.append(any(map(is_urgent, sent)))
    assert called == [True, False, True, False, True]


@pytest.mark.parametrize(
    ("is_prompt", "ahead_ms", "shown_ms"),
    [
        *((True, 300, 300), (True, 0, 0), (True, -40, -40), (True, -300, -300)),
        *((False, 300, 300), (False, 0, 0), (False, -40, 0), (False, -500, -200)),
    ],
)
def test_report_delay_is_not_mistaken_for_clock_skew(
    is_prompt: bool, ahead_ms: int, shown_ms: int
) -> None:
    pop = ScriptedPop(Timing().with_flush_interval(1) if is_prompt else Timing())
    first = pop.start(1, wall=WALL_OFFSET_NS + ahead_ms * MS)
    second = pop.start(2)
    pop.run(1500)
    for _ in range(2):
        wall_ms = (WALL_OFFSET_NS + pop.now) // MS + ahead_ms
        first.core.handle_event(ReportUpdated(replace(REPORT, wall_ms=wall_ms)), pop.now)
        pop.run(150)
    assert second.core.members()[0].clock_ms == pytest.approx(shown_ms, abs=2)


def test_reports_that_were_sent_late_are_not_mistaken_for_clock_skew() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    for number, late_ms in enumerate((900, 0, 2000, 700, 0, 3000)):
        wall_ms = (WALL_OFFSET_NS + pop.now) // MS - late_ms
        report = replace(REPORT, wall_ms=wall_ms, problems=number)
        first.core.handle_event(ReportUpdated(report), pop.now)
        pop.run(150)
        assert second.core.members()[0].clock_ms == pytest.approx(0, abs=2)


def test_report_of_another_release_may_have_fewer_or_more_fields() -> None:
    report = replace(REPORT, keys=7, version=VERSION, flood_group="ff05::7:2")
    whole = encode_message(report)
    assert decode_payload(whole) == [report]
    kind, body = whole[:2], whole[4:]
    for words, read in (
        (body[:24], REPORT),
        (body + b"later\t1\nand\tmore\twords\n\xff", report),
        (body[:24] + b"keys\tzzzzzzzz\nversion\t" + b"1" * 65, REPORT),
    ):
        assert decode_payload(kind + len(words).to_bytes(2, "big") + words) == [read]


def test_report_does_not_displace_members_from_a_welcome() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    publish_report(
        pop, second, first, replace(REPORT, keys=7, version=VERSION, flood_group="ff05::7:2")
    )
    ids = range(10, 10 + CAPACITY_MAX.members)
    entries = tuple(MemberEntry(host, 6080, 1, ip_address(f"10.8.0.{host}")) for host in ids)
    pop.forge(first, DatagramType.MEMBERSHIP, encode_message(Members(entries)))
    pop.run(50)
    third = pop.start(3)
    pop.run(50)
    assert third.active() == {1, 2, 3, *ids}
    assert all(member.report for member in third.core.members() if member.host == 2)


def test_hosts_with_one_key_file_have_one_fingerprint() -> None:
    old, new, other = Key(1, bytes(32)), Key(2, b"n" * 32), Key(2, b"o" * 32)
    files = [(old,), (old, new), (new, old), (old, other), ()]
    assert len({fingerprint(keys) for keys in files}) == len(files)
    assert fingerprint([old, new]) == fingerprint((old, new))
    assert fingerprint(()) == 0


def test_clock_skew_clears_when_the_clock_is_corrected() -> None:
    pop = ScriptedPop()
    first, second = pop.start(1, wall=WALL_OFFSET_NS - 10_000 * MS), pop.start(2)
    pop.run(1500)
    publish_report(pop, second, first, REPORT)
    publish_report(pop, second, first, REPORT)
    assert first.core.members()[0].clock_ms == pytest.approx(10_000, abs=2)
    publish_report(pop, first, second, REPORT)  # the first host's clock is correct from here on
    publish_report(pop, second, first, replace(REPORT, problems=1))
    assert first.core.members()[0].clock_ms == pytest.approx(0, abs=2)


def test_stall_is_not_mistaken_for_clock_skew() -> None:
    pop = ScriptedPop()
    first, second = pop.start(1), pop.start(2)
    pop.run(1500)
    second.runs = False
    publish_report(pop, first, second, REPORT)
    pop.run(20_000)
    second.runs = True
    pop.run(150)
    assert second.core.counters.stalls == 1
    assert second.core.members()[0].report == replace(
        REPORT, wall_ms=(WALL_OFFSET_NS + 1500 * MS) // MS
    )
    assert second.core.members()[0].clock_ms == 0


def test_newcomer_gets_the_problem_texts_with_the_next_report() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    wrong = (Problem("clock", "the clock is wrong", "set it", 7, 1),)
    for _ in range(3):
        publish_report(pop, first, second, replace(REPORT, problems=1, details=wrong))
    third = pop.start(3)
    pop.run(1500)
    received = {member.host: member.report for member in third.core.members()}[1]
    assert received is not None
    assert (received.problems, received.details) == (1, ())
    publish_report(pop, first, second, replace(REPORT, problems=1, details=wrong))
    for host in (second, third):
        received = {member.host: member.report for member in host.core.members()}[1]
        assert received is not None
        assert received.details == wrong


def test_agent_that_reads_every_report_late_does_not_blame_its_clock() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    for number in range(6):
        second.runs = False
        publish_report(pop, first, second, replace(REPORT, problems=number))
        pop.run(1500)
        second.runs = True
        pop.run(20)
        assert second.core.members()[0].clock_ms == 0
