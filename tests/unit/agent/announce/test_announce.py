# SPDX-License-Identifier: BSD-2-Clause
"""Tests VIP announcements: their metrics, rise, fall and hold-down, and the [announce] table."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Any

import pytest

from pyxdp_gossip.agent.announce.checks.rise_fall import RiseFall
from pyxdp_gossip.agent.announce.facts import (
    CheckResult,
    Facts,
    Peer,
    ServiceFacts,
    ServiceState,
    ServingFacts,
)
from pyxdp_gossip.agent.announce.policy import Decision, Route, decide
from pyxdp_gossip.cli.status_view import format_status
from pyxdp_gossip.config.announce import AnnounceConfig, Target
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import ConfigError

VIP = ip_address("198.51.100.1")
JOINING, READY = {"is_synced": False}, {"is_synced": True}
WAITING, DRAINING = READY | {"waits_for": "more hosts"}, READY | {"is_draining": True}

# Each row has: the stage, the previous metric, whether the VIP's services are up, whether another
# host is ready, whether the last resort is enabled, and the expected metric.
METRICS = [
    (READY, None, True, True, True, 100),
    (READY, 100, False, True, True, None),  # other hosts can serve the VIP
    (READY, 100, False, False, True, 300),  # the check itself may be wrong
    (READY, None, False, False, True, 300),  # a POP that boots with a wrong check
    (READY, 100, False, False, False, None),
    (READY, 300, False, True, True, None),  # another host has come back
    (READY, 100, None, True, True, 100),  # a new agent, or a new service
    (READY, None, None, True, True, None),
    (DRAINING, 100, True, True, True, 200),
    (DRAINING, None, True, True, True, 200),  # a drained proxy has been started again
    (DRAINING | WAITING, None, True, True, True, None),
    (DRAINING, 100, None, True, True, 200),  # no check has finished yet
    (DRAINING, 200, False, True, True, None),
    (DRAINING, 200, False, False, True, 300),
    (JOINING, 100, False, False, True, 100),  # a killed agent left this route
    (JOINING, None, True, True, True, None),
    (WAITING, 100, True, True, True, None),
]


@pytest.mark.parametrize(("stage", "before", "is_up", "others", "last_resort", "after"), METRICS)
def test_metric_depends_on_stage_service_health_and_other_hosts(
    stage: dict[str, Any],
    before: int | None,
    is_up: bool | None,
    others: bool,
    last_resort: bool,
    after: int | None,
) -> None:
    service = ServiceFacts(0, VIP, True, CheckResult(is_up, is_up, "" if is_up else "status 503"))
    facts = Facts(1, (service,), "stay" if last_resort else "withdraw", **stage)
    peer = Peer(
        2, ServingFacts(bytes([ServiceState.SERVING]), is_available=others, is_ready=others)
    )
    now = decide(facts, [peer], Decision({VIP: Route(before)})).routes[VIP]
    assert now.metric == after
    assert (now.reason == "") == (after == 100 and stage is READY and is_up is True)


def verdicts(trend: RiseFall, checks: str) -> str:
    """Runs one check per second, where "." passes and "x" fails.

    Returns the state after each check: "u" for up, "d" for down, or "?" for unknown.
    """
    found = ""
    for now, check in enumerate(checks):
        trend.record("no" if check == "x" else "", float(now))
        found += {True: "u", False: "d", None: "?"}[trend.is_up]
    return found


@pytest.mark.parametrize(
    ("hold_down_s", "checks", "expected"),
    [
        (0, "..x.xx.xxx..", "?uuuuuuuuddu"),  # a fall takes three failures, not two
        (0, "x.x.xxx.x..", "??????ddddu"),
        (5, "..xxx.......", "?uuuddddduuu"),
        (5, "xxx..", "??ddu"),  # a service that was never up is not held down
        (5, "..xxxx.....", "?uuuddddduu"),  # the hold-down starts at the fall
    ],
)
def test_rise_and_fall_need_consecutive_checks_and_a_fall_is_held_down(
    hold_down_s: float, checks: str, expected: str
) -> None:
    assert verdicts(RiseFall(2, 3, hold_down_s), checks) == expected


# ---- the configuration ----


def data(announce: dict[str, Any] | None, **service: Any) -> dict[str, Any]:
    row = {"vip": str(VIP), "port": 443, "protocol": "tcp", **service}
    table = {} if announce is None else {"announce": announce}
    return {
        "host": {"id": 3, "interface": "eth0"},
        "gossip": {"group": "239.192.7.1:7946", "insecure": True},
        "service": [row],
        **table,
    }


def test_without_the_table_nothing_is_announced() -> None:
    assert Config.from_dict(data(None)).announce is None


def test_default_check_connects_to_each_tcp_service_at_its_vip() -> None:
    config = Config.from_dict(data({"table": 7946}))
    assert config.announce == AnnounceConfig(7946)
    assert config.announce.target(config.services[0]) == Target("tcp", VIP, 443)


@pytest.mark.parametrize(
    ("check", "own", "protocol", "asked"),
    [
        ("http://127.0.0.1:8080/health?a=b", None, "tcp", "http://127.0.0.1:8080/health"),
        ("https://[::1]", None, "udp", "https://[::1]:443/"),
        ("http://localhost/", None, "tcp", "http://127.0.0.1:80/"),
        ("https://A.example./b?c", None, "udp", "https://a.example/b at 198.51.100.1:443"),
        ("http://127.0.0.1/", "tcp", "tcp", "tcp 198.51.100.1:443"),
        ("tcp", "http://127.0.0.1/", "udp", "http://127.0.0.1:80/"),
        ("tcp", "none", "tcp", "None"),
        ("tcp", None, "udp", "None"),
        ("none", None, "tcp", "None"),
    ],
)
def test_service_check_overrides_the_default_check(
    check: str, own: str | None, protocol: str, asked: str
) -> None:
    row = {"protocol": protocol} | ({"check": own} if own else {})
    config = Config.from_dict(data({"table": 7946, "check": check}, **row))
    assert config.announce is not None
    assert str(config.announce.target(config.services[0])) == asked


@pytest.mark.parametrize(
    ("announce", "service", "said"),
    [
        ({}, {}, r"\[announce\] table is missing"),
        ({"table": 254}, {}, r"table: 254 .* 7946"),
        ({"table": 0}, {}, r"table is 0, expected .* 1\.\."),
        ({"table": 9, "chek": 1}, {}, r"unknown key `chek` in \[announce\]; .* `check`"),
        ({"table": 9, "check": "http://proxy/"}, {}, r"check is 'http://proxy/', expected .*URL"),
        ({"table": 9, "check": "ftp://127.0.0.1/"}, {}, "expected .*URL"),
        ({"table": 9, "check": "http://127.0.0.1:x/"}, {}, "expected .*URL"),
        ({"table": 9, "check": "http://127.0.0.1/a b"}, {}, "expected .*URL"),
        ({"table": 9, "check": "http://u:p@127.0.0.1/"}, {}, "expected .*URL"),
        ({"table": 9, "if_all_fail": "go"}, {}, 'expected "stay" or "withdraw"'),
        (
            {"table": 9},
            {"check": "tcp", "protocol": "udp"},
            r'\[service\] check: .* a URL or "none"',
        ),
        (None, {"check": "ping"}, r"\[service\] check is 'ping', expected .* a URL"),
    ],
)
def test_invalid_announce_value_gives_one_line_with_the_allowed_values(
    announce: dict[str, Any] | None, service: dict[str, Any], said: str
) -> None:
    with pytest.raises(ConfigError) as error:
        Config.from_dict(data(announce, **service))
    assert re.search(said, str(error.value)), error.value
    assert "\n" not in str(error.value)


# ---- the output of `status` ----


def test_status_names_what_is_announced_and_why_another_vip_is_not() -> None:
    host = {
        "host": 1, "address": "10.8.0.11", "ready": False, "waits_for": "its proxy", "key": 0,
        "draining": False, "sessions": 0, "strays_per_s": 0, "table": None, "budget": 0,
        "release": "", "version": "", "problems": [], "pop_problems": [], "warnings": [],
        "members": [], "services": [],
    }  # fmt: skip
    good = {"vip": "198.51.100.1", "metric": 100, "reason": ""}
    bad = {"vip": "198.51.100.2", "metric": None, "reason": "nobody listens"}
    last = {"vip": "198.51.100.3", "metric": 300, "reason": "status 503; no other host is ready"}
    assert format_status(host | {"announced": [good, bad, last]}).splitlines()[-3:] == [
        "Offered to the routing daemon: 198.51.100.1",
        "198.51.100.2 is not announced: nobody listens",
        "198.51.100.3 is offered with metric 300: status 503; no other host is ready",
    ]
    assert "Offered" not in format_status(host | {"announced": []})
