# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parsing, formatting and validation of sessions and services."""

from ipaddress import ip_address

import pytest

from pyxdp_gossip.addresses import (
    Address,
    Endpoint,
    address_of,
    packed16,
    parse_client,
    parse_endpoint,
    unpacked16,
)
from pyxdp_gossip.session import Service, Session

WEB = Service(ip_address("198.51.100.1"), 443, "tcp")


def test_a_session_is_read_from_two_endpoints() -> None:
    session = Session.tcp("203.0.113.9:51000", "198.51.100.1:443")
    assert session.client == ip_address("203.0.113.9")
    assert (session.client_port, session.port, session.protocol) == (51000, 443, "tcp")
    assert session.service == Service(ip_address("198.51.100.1"), 443, "tcp")
    assert session.family == 4
    assert str(session) == "tcp 203.0.113.9:51000 -> 198.51.100.1:443"


def test_ipv6_endpoints_have_brackets() -> None:
    session = Session.udp("[2001:db8::9]:51000", "[2001:db8::1]:443")
    assert (session.family, session.protocol) == (6, "udp")
    assert str(session) == "udp [2001:db8::9]:51000 -> [2001:db8::1]:443"


@pytest.mark.parametrize(
    "text",
    [
        *("", ":", "1.2.3.4", "1.2.3.4:", "1.2.3.4:0", "1.2.3.4:65536", "1.2.3.4:-1"),
        *("[1.2.3.4]:1", "2001:db8::1:443", "[2001:db8::1]", "host:443", "1.2.3.4:99999999"),
        *("1.2.3.4:4²", "1.2.3.4:+1"),
    ],
)
def test_invalid_endpoint_is_refused_in_one_line(text: str) -> None:
    with pytest.raises(ValueError, match=r"expected|must be") as caught:
        parse_endpoint(text)
    assert "\n" not in str(caught.value)


def test_a_session_of_two_families_is_refused() -> None:
    with pytest.raises(ValueError, match="different families"):
        Session.tcp("203.0.113.9:51000", "[2001:db8::1]:443")


@pytest.mark.parametrize("text", ["203.0.113.9", "2001:db8::9", "::", "::1"])
def test_address_round_trips_through_sixteen_bytes(text: str) -> None:
    address = ip_address(text)
    assert unpacked16(packed16(address)) == address


@pytest.mark.parametrize(
    "made",
    [
        Service("198.51.100.1", 443, "tcp"),
        Service("::ffff:198.51.100.1", 443, "tcp"),
        Service.tcp("198.51.100.1:443"),
        Service.tcp(("198.51.100.1", 443)),
        Service.parse("198.51.100.1:443"),
        Service.parse("TCP  198.51.100.1:443 "),
        Service.parse(str(WEB)),
        Session.tcp("203.0.113.9:51000", "198.51.100.1:443").service,
        Session("203.0.113.9", 51000, "198.51.100.1", 443, "tcp").service,
    ],
)
def test_a_service_is_the_same_however_it_is_made(made: Service) -> None:
    assert (made, hash(made), str(made)) == (WEB, hash(WEB), str(WEB))


@pytest.mark.parametrize(
    "text", ["udp 198.51.100.1:443", "tcp [2001:db8::1]:80", "udp [2001:db8::1]:443"]
)
def test_service_round_trips_through_text(text: str) -> None:
    assert str(Service.parse(text)) == text
    assert Service.parse(text) == getattr(Service, text[:3])(text[4:])


def test_session_round_trips_through_text() -> None:
    for session in (
        Session.tcp("203.0.113.9:51000", "198.51.100.1:443"),
        Session.udp("[2001:db8::9]:51000", "[2001:db8::1]:443"),
    ):
        assert Session.parse(str(session)) == session
    with pytest.raises(ValueError, match="expected"):
        Session.parse("203.0.113.9:51000 198.51.100.1:443")


def test_a_session_may_be_made_of_its_service() -> None:
    session = Session.tcp(("203.0.113.9", 51000), WEB)
    assert session == Session.tcp("203.0.113.9:51000", "198.51.100.1:443")
    with pytest.raises(ValueError, match=r"tcp 198\.51\.100\.1:443 is not a udp"):
        Session.udp("203.0.113.9:51000", WEB)


@pytest.mark.parametrize(
    ("peer", "name"),
    [
        (("203.0.113.9", 51000), "203.0.113.9:51000"),
        (("::ffff:203.0.113.9", 51000, 0, 0), "203.0.113.9:51000"),
        (("2001:db8::9", 51000, 0, 0), "[2001:db8::9]:51000"),
        (("fe80::9%eth0", 51000, 0, 2), "[fe80::9]:51000"),
    ],
)
def test_an_endpoint_may_be_a_sockets_address(peer: Endpoint, name: str) -> None:
    assert parse_endpoint(peer) == parse_endpoint(name)


@pytest.mark.parametrize(
    ("client", "port", "found"),
    [
        ("203.0.113.9", None, None),
        ("203.0.113.9", 51000, 51000),
        ("203.0.113.9:51000", None, 51000),
        ("203.0.113.9:51000", 51000, 51000),
        (("203.0.113.9", 51000), None, 51000),
        (ip_address("203.0.113.9"), 51000, 51000),
        ("::ffff:203.0.113.9", None, None),
        ("[::ffff:203.0.113.9]:51000", None, 51000),
        ("::ffff:203.0.113.9:51000", None, 51000),
    ],
)
def test_a_client_is_read_with_its_port_or_without(
    client: Address | Endpoint, port: int | None, found: int | None
) -> None:
    assert parse_client(client, port) == (ip_address("203.0.113.9"), found)


@pytest.mark.parametrize(
    ("client", "port"),
    [("nobody", None), ("203.0.113.9:0", None), ("203.0.113.9:1", 2), ("::1]", None), (7, None)],
)
def test_invalid_client_is_refused_in_one_line(client: Endpoint, port: int | None) -> None:
    with pytest.raises(ValueError, match=r"expected|must be|two different") as caught:
        parse_client(client, port)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("value", [3405803785, b"\xcb\x00q\x09", None, "", "host"])
def test_invalid_address_is_refused(value: str) -> None:
    with pytest.raises(ValueError, match="expected an IPv4 or IPv6 address"):
        address_of(value)


@pytest.mark.parametrize(
    ("port", "protocol"), [(0, "tcp"), (65536, "tcp"), ("443", "tcp"), (1, "sctp")]
)
def test_invalid_service_is_refused(port: int, protocol: str) -> None:
    with pytest.raises(ValueError, match=r"port must be|protocol is"):
        Service("198.51.100.1", port, protocol)  # type: ignore[arg-type]


def test_udp_client_may_use_port_0() -> None:
    """RFC 768 allows source port 0, and `recvfrom()` delivers such datagrams to any UDP server."""
    session = Session.udp(("203.0.113.9", 0), "198.51.100.1:443")
    assert session.client_port == 0
    assert Session.parse(str(session)) == session


@pytest.mark.parametrize(
    "bad", ["203.0.113.9", ("203.0.113.9", 65536), ["203.0.113.9", 1], ("203.0.113.9", [1]), {}, 1]
)
def test_udp_session_rejects_bad_and_unhashable_endpoints(bad):
    good = "203.0.113.9", 1
    assert Session.udp(good, good) == Session.udp(good, good)
    for arguments in ((bad, good), (good, bad)) * 2:
        with pytest.raises(ValueError, match=r"expected ADDRESS:PORT|the port must be"):
            Session.udp(*arguments)
