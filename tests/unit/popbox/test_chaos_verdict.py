# SPDX-License-Identifier: BSD-2-Clause
"""Tests the fault schedules and verdicts of `make chaos`, without running any faults."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.box.chaos import answers
from tests.box.chaos.answers import Answer
from tests.box.chaos.faults import KINDS
from tests.box.chaos.schedule import AT_ONCE, HOSTS, Fault, History, draw, pauses, situation
from tests.box.chaos.verdict import Run, report
from tests.box.chaos.witness import Incident

SECONDS = 60.0
BOOT = 1000.0
"""The time at which the clients received their first replies."""
PORT = 10001


def kind(name: str) -> object:
    return next(kind for kind in KINDS if kind.name == name)


@pytest.mark.parametrize("seed", range(20))
def test_schedule_is_deterministic_and_has_no_conflicting_faults(seed: int) -> None:
    faults = draw(seed, SECONDS)
    assert list(map(str, faults)) == list(map(str, draw(seed, SECONDS)))
    assert [fault.number for fault in faults] == list(range(1, len(faults) + 1))
    for later in faults:
        for fault in faults[: later.number - 1]:
            if fault.host == later.host and set(fault.kind.parts) & set(later.kind.parts):
                assert max(fault.end_s, fault.announced_s) < later.begin_s, f"{fault} and {later}"
        lasting = [fault for fault in faults[: later.number - 1] if fault.end_s >= later.begin_s]
        assert len(lasting) < AT_ONCE or later.hops
    times = [event.at_s for event in situation(seed, faults, History()).events]
    assert times == sorted(times)


def test_pauses_reach_every_proxy_except_while_it_hangs() -> None:
    hang = Fault(1, kind("proxy hangs"), 2, 1.0, 30.0)
    found = list(pauses(1, [hang], [1.0, 30.0, 40.6, SECONDS]))
    assert {host for at_s, host in found if 1 < at_s < 30} == {1, 3, 4}
    assert {host for at_s, host in found if at_s > 30} == {1, 2, 3, 4}
    assert [at_s for at_s, _ in found if 39 < at_s < 42] == [39.5, 41.5]


def verdict_of(
    fault: str,
    host: int,
    lasts_s: float,
    reset_by: int = 2,
    alive_on: tuple[int, ...] = (1,),
    found_s: float = 0.01,
) -> tuple[str, int]:
    """Returns the report and the number of violations for one reset of a connection of host 1.

    The reset is sent 5 s after the run began, when the fault ends. The client notices it `found_s`
    later.
    """
    begin = 5.0 - lasts_s
    injected = Fault(1, kind(fault), host, begin, 5.0)
    history = History({1: BOOT + begin}, {1: BOOT + 5.0})
    seen = [Answer(BOOT - 1, 1, PORT, False), Answer(BOOT + 5, reset_by, PORT, True)]
    incident = Incident(
        BOOT + 5 + found_s, "reset", "web", PORT, BOOT - 1.01, 0.1, 0.1, list(alive_on)
    )
    lines, broken = report(Run([injected], history, seen, [incident]), with_waits=False)
    return "\n".join(lines), broken


@pytest.mark.parametrize(
    ("fault", "host", "lasts_s", "is_broken"),
    [
        pytest.param("agent killed", 1, 4.0, True, id="its kernel and program live"),
        pytest.param("proxy crashes", 1, 0.0, False, id="the owner's sessions ended"),
        pytest.param("proxy crashes", 3, 0.0, True, id="another host's sessions ended"),
        pytest.param("link fails", 1, 3.5, False, id="the owner was cut off for long"),
        pytest.param("link fails", 2, 3.5, False, id="the host that reset it was cut off"),
        pytest.param("link fails", 1, 1.0, True, id="the owner was cut off for a moment"),
        pytest.param("host frozen", 1, 2.0, True, id="the owner was back within the silence"),
        pytest.param("link fails", 3, 3.5, True, id="a third host was cut off"),
    ],
)
def test_reset_is_a_violation_if_the_owner_was_alive_and_reachable(
    fault: str, host: int, lasts_s: float, is_broken: bool
) -> None:
    text, broken = verdict_of(fault, host, lasts_s)
    assert broken == is_broken, text
    if is_broken:
        assert "of host 1" in text
        assert "reset by host 2" in text


def test_verdict_uses_the_time_when_the_reset_was_sent() -> None:
    assert verdict_of("link fails", 1, 3.5, found_s=6.0)[1] == 0


def test_a_host_may_end_its_own_connections() -> None:
    assert verdict_of("agent killed", 3, 4.0, reset_by=1, alive_on=())[1] == 0
    assert verdict_of("agent killed", 3, 4.0, reset_by=1)[1] == 1


def test_router_capture_identifies_the_replying_host(tmp_path: Path) -> None:
    log = tmp_path / "answers.log"
    log.write_text(
        "listening on pop, link-type EN10MB (Ethernet), snapshot length 100 bytes\n"
        "1766323.5 02:00:0a:08:00:0c > 02:00:0a:08:00:01, ethertype IPv4 (0x0800), length 74: "
        "198.51.100.1.80 > 203.0.113.11.10001: Flags [S.], seq 1, ack 2, win 3, length 0\n"
        "1766324.5 02:00:0a:08:00:0b > 02:00:0a:08:00:01, ethertype IPv6 (0x86dd), length 74: "
        "2001:db8:100::1.80 > 2001:db8:200::11.10002: Flags [R], seq 1, win 0, length 0\n"
    )
    found = answers.read(log, range(1, HOSTS + 1))
    assert [(incident.host, incident.port, incident.is_reset) for incident in found] == [
        (2, 10001, False),
        (1, 10002, True),
    ]
    assert found[1].at - found[0].at == pytest.approx(1.0)
