# SPDX-License-Identifier: BSD-2-Clause
"""Tests the calls that users try before reading the documentation.

Each call either works, or its error message names what was expected.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pyxdp_gossip as xg
from tests.examples import examples

WEB = xg.Service.tcp("198.51.100.1:443")
POP: dict[str, Any] = {"interface": "eth0", "group": "239.192.7.1:7946", "insecure": True}


def lan(**more: Any) -> xg.Config:
    return xg.Config.lan(**{"services": WEB, **POP, **more})


# ---- calls that work ----


def test_a_node_takes_the_path_of_its_file(tmp_path: Path) -> None:
    path = tmp_path / "pop.toml"
    path.write_text(
        '[host]\nid = 3\ninterface = "eth0"\n[gossip]\ngroup = "239.192.7.1:7946"\n'
        'insecure = true\n[[service]]\nvip = "198.51.100.1"\nport = 443\nprotocol = "tcp"\n'
    )
    for given_path in (path, str(path)):
        assert xg.Node(given_path).config == xg.Config.load(path)
    with pytest.raises(xg.ConfigError, match=r"no\.toml: cannot be read"):
        xg.Node(tmp_path / "no.toml")


@pytest.mark.parametrize(
    "services",
    ["198.51.100.1:443", WEB, [WEB], ("198.51.100.1:443",), iter([WEB])],
    ids=["text", "service", "list", "tuple", "iterator"],
)
def test_one_service_needs_no_list(services: Any) -> None:
    assert lan(id=3, services=services).services == (WEB,)


def test_id_argument_is_an_alias_of_host_id() -> None:
    assert lan(id=3) == lan(host_id=3)
    assert xg.Config.loopback(id=3, services=WEB, **POP).host.id == 3
    assert lan(id=3, interfaces="eth0").host.uplinks == ("eth0",)
    with pytest.raises(xg.ConfigError, match="host_id= and id="):
        lan(id=3, host_id=3)


@pytest.mark.parametrize("vip", ["198.51.100.1", ip_address("198.51.100.1")])
def test_service_accepts_a_separate_address_and_port(vip: Any) -> None:
    assert xg.Service.tcp(vip, 443) == WEB
    assert xg.Service.udp(vip, port=443, quic=True) == xg.Service.udp("198.51.100.1:443")
    assert xg.Service.tcp("2001:db8::1", 443) == xg.Service.tcp("[2001:db8::1]:443")


@pytest.mark.parametrize("services", [[WEB], "198.51.100.1:443", WEB, {0: WEB}], ids=str)
def test_services_may_be_a_list_whose_indexes_are_the_slots(services: Any) -> None:
    session = "203.0.113.9:51000 -> 198.51.100.1:443"
    assert xg.session_key(session, services) == xg.session_key(session, {0: WEB})


def test_a_table_needs_only_the_number_of_sessions() -> None:
    table = xg.SessionTable(sessions=1000)
    keys = xg.session_keys((f"10.0.0.1:{port} -> 198.51.100.1:443" for port in range(1000)), WEB)
    table.put_burst(keys, 7)
    assert table.find_burst(keys).tolist() == [7] * 1000, "each host's sessions count"
    other = xg.session_key("10.0.0.2:1 -> 198.51.100.1:443", WEB)
    assert table.find_burst(other)[0] == xg.ABSENT
    table.mark_unowned(other, 0)
    assert table.find_burst(other)[0] == xg.UNOWNED
    table.owners.deactivate(7)
    assert table.find_burst(keys)[0] == xg.ABSENT
    assert xg.SessionTable(4, 1000).capacity == 4000


# ---- calls whose error names what was expected ----


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        (lambda: xg.SessionTable(4), "sessions= or buckets="),
        (lambda: xg.SessionTable(4, 8, sessions=9), "sessions= or buckets="),
        (lambda: xg.SessionTable(sessions=9).put("10.0.0.1:1 -> x", 7), r"session_key\(\)"),
        (lambda: xg.Service.tcp("198.51.100.1"), "expected ADDRESS:PORT"),
        (lambda: xg.Service.tcp(ip_address("198.51.100.1")), "port is missing"),
        (lambda: xg.Service.tcp("198.51.100.1:80", 443), "80 and 443"),
        (lambda: xg.Node(lan(id=3)).owner("203.0.113.9"), r"find\(\)"),
        (lambda: xg.Node(lan(id=3)).owner(("203.0.113.9", 5)), r"find\(\)"),
        (lambda: lan(id=3, insecure=False), "key_file=.* keys=.* insecure=True"),
        (lambda: xg.session_keys(["10.0.0.1:1 -> x"], WEB), "expected ADDRESS:PORT"),
        (
            lambda: xg.session_keys(
                ["10.0.0.1:1 -> 198.51.100.1:443", "[2001:db8::9]:1 -> [2001:db8::1]:443"],
                [WEB, "[2001:db8::1]:443"],
            ),
            "IPv4 and IPv6",
        ),
    ],
)
def test_wrong_call_gives_an_error_that_names_what_was_expected(
    typed: Callable[[], object], said: str
) -> None:
    with pytest.raises((TypeError, ValueError, xg.ConfigError), match=said):
        typed()


# ---- keys of many sessions ----

NUMBER = st.sampled_from(["0", "00", "1", "01", "9", "99", "255", "256", "65535", "65536", "", "a"])


def assert_parsed_as_by_session_parse(text: str) -> None:
    services = [
        f"{protocol} {vip}:443"
        for protocol in ("tcp", "udp")
        for vip in ("198.51.100.1", "[2001:db8::1]")
    ]
    # Only the first text of a service is parsed in Python.
    known = {
        length: [f"{before}{endpoints}:443" for before in ("", "tcp ", "udp ")]
        for length, endpoints in (
            (8, "10.0.0.1:1 -> 198.51.100.1"),
            (24, "[::9]:1 -> [2001:db8::1]"),
        )
    }
    try:
        alone = xg.session_key(xg.Session.parse(text), services)
    except ValueError as error:
        with pytest.raises(ValueError, match=re.escape(str(error))):
            xg.session_keys([*known[8], *known[24], text], services)
    else:
        assert xg.session_keys([*known[len(alone)], text], services)[-len(alone) :] == alone


@settings(max_examples=examples(1000))
@given(st.lists(NUMBER, min_size=5, max_size=5), st.sampled_from(["", "tcp ", "udp ", " "]))
def test_session_keys_parses_each_text_as_session_parse_does(
    numbers: list[str], before: str
) -> None:
    """This holds for any text, including text that is not a valid session."""
    assert_parsed_as_by_session_parse(
        "{}{}.{}.{}.{}:{} -> 198.51.100.1:443".format(before, *numbers)
    )


@pytest.mark.parametrize(
    "client",
    [
        "[2001:db8::9]:1", "[2001:DB8:0:0:0:0:0:9]:65535", "[::]:0", "[1:2:3:4:5:6:7::]:1",
        "[::ffff:10.0.0.9]:1", "[::ffff:a00:9]:1", "[::10.0.0.9]:1", "[::10.0.0.09]:1",
        "[fe80::9%eth0]:1", "[::9\0]:1", "[::9]", "[::9]1", "[::9:1", "::9:1", "[]:1",
        "[1:2:3:4:5:6:7:8:9]:1", f"[{'0:' * 40}9]:1", "[10.0.0.9]:1", "[::9]:65536", "[::é]:1",
        "[::00009]:1", "10.0.0.9:1", "10.0.0.9:1 tcp", "10.0.0.9:1 [",
    ],
)  # fmt: skip
def test_session_keys_parses_ipv6_as_session_parse_does(client: str) -> None:
    for before in ("", "udp "):
        for vip in ("198.51.100.1", "[2001:db8::1]"):
            assert_parsed_as_by_session_parse(f"{before}{client} -> {vip}:443")


def test_session_keys_concatenates_the_individual_keys() -> None:
    services = {5: WEB, 6: "198.51.100.2:443"}
    chosen = random.Random(1)
    sessions = [
        xg.Session.tcp((f"10.0.0.{number}", number), f"198.51.100.{chosen.choice((1, 2))}:443")
        for number in range(200)
    ]
    expected = b"".join(xg.session_key(session, services) for session in sessions)
    assert xg.session_keys(sessions, services) == expected
    texts = [str(session).removeprefix("tcp ") for session in sessions]
    assert xg.session_keys(texts, services) == expected
    assert xg.session_keys([], services) == b""
    with pytest.raises(KeyError, match="not among"):
        xg.session_keys(["10.0.0.1:1 -> 198.51.100.3:443"], services)
