# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the anonymizer replaces each address with one pseudonym, and leaves other text."""

from __future__ import annotations

import os
import re
import tarfile
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pyxdp_gossip.cli.doctor import support_command as support
from pyxdp_gossip.cli.doctor.anonymize import Anonymizer, without_tokens

ANONYMIZER = Anonymizer(b"k" * 32, ("proxy-1",))


@given(
    st.ip_addresses().filter(lambda word: int(word) > 1),
    st.sampled_from(["[{}]:443", "{}/24", "from {}.", "{}", "{} port 443"]),
)
# This IPv6 address has the length and the number of colons of a MAC address.
@example(IPv6Address("2001:3:c5d6:c00::"), "{}")
def test_address_gets_the_same_pseudonym_in_any_context(
    address: IPv4Address | IPv6Address, form: str
) -> None:
    if str(address) in ("127.0.0.1",):
        return
    word = ANONYMIZER.hide(str(address))
    assert re.fullmatch(r"ip[46]-[0-9a-f]{8}", word)
    assert ANONYMIZER.hide(form.format(address)) == form.format(word)


NOTATIONS = {
    "203.0.113.9": [
        "203.000.113.009", "::ffff:203.0.113.9", "::FFFF:cb00:7109", "0:0:0:0:0:ffff:203.0.113.9",
    ],
    "2001:db8:c::9": ["2001:DB8:C:0:0:0:0:9", "2001:0db8:000c:0000:0000:0000:0000:0009"],
    "2001:db8:c::": ["2001:db8:c:0::0"],
    "64:ff9b::cb00:7109": ["64:ff9b::203.0.113.9"],
}  # fmt: skip


@pytest.mark.parametrize(
    "form",
    ["{}: refused", "source:{}", "{}.51000 >", "{}:51000", "...{}...", "{}%eth0", "('{}', 1)"],
)
@pytest.mark.parametrize("address", NOTATIONS)
def test_address_gets_the_same_pseudonym_in_any_notation(address: str, form: str) -> None:
    word = ANONYMIZER.hide_addresses(address)
    assert re.fullmatch(r"ip[46]-\w{8}", word)
    for text in map(form.format, (address, *NOTATIONS[address])):
        assert ANONYMIZER.hide_addresses(text) == form.format(word)
        assert ANONYMIZER.hide_addresses(text, {address}) == text


@pytest.mark.parametrize("address", ["203.0.113.9", "2001:db8:c::9", "fd00:1:2:3:4:5:6:7"])
def test_address_after_an_escaped_newline_is_hidden(address: str) -> None:
    assert ANONYMIZER.hide(rf"a\n{address}") == rf"a\n{ANONYMIZER.hide(address)}"


def test_archive_hides_all_but_the_pops_addresses_in_any_file(tmp_path, monkeypatch):
    config, archive = tmp_path / "pop.toml", tmp_path / "a.tar.gz"
    config.write_text(
        '[gossip]\ninsecure = true\nmembers = ["10.9.0.12"]\n'
        '[[service]]\nvip = "198.51.100.0/31"\nport = 443\nprotocol = "tcp"\n'
    )
    files = {
        "addresses.txt": "  link/ether 02:00:00:00:00:0b\n  inet 10.8.0.11/24 brd 10.8.0.255\n"
        "  inet6 2001:db8:8::11/64\n  inet 10.7.0.1 peer {0}/32",
        "routes.txt": "default via 10.8.0.1\n10.8.0.0/24 dev eth0\n{1} via inet6 fe80::1",
        "neighbours.txt": "10.8.0.1 dev eth0 lladdr 02:00:00:00:00:01\n{0} dev eth0 lladdr {2}",
        "status.json": '{{"address": "10.8.0.11", "members": [{{"address": "10.8.0.13"}}], '
        '"sources": {{"clients": ["{0}", "{1}"]}}}}',
        "doctor.txt": "ok       others: host 4 at 10.8.0.14 answers",
        "eth0-driver.txt": "firmware-version: 1.2.3.4",
        "unknown.txt": "{0}:51000 -> 198.51.100.1:443 at 10.9.0.12, via {1}: refused",
    }
    clients = ("10.8.0.77", "2001:db8:8::77", "02:00:00:00:00:4d")
    monkeypatch.setattr(os, "urandom", lambda size: b"k" * size)
    texts = [(name, text.format(*clients)) for name, text in files.items()]
    monkeypatch.setattr(support, "contents", lambda *_: texts)
    support.support_command.callback(config, anon=False, archive=archive)
    with tarfile.open(archive) as packed:
        for name, text in files.items():
            found = packed.extractfile(f"support/{name}").read().decode()
            assert found == text.format(*map(ANONYMIZER.hide, clients))


def test_macs_and_host_name_are_hidden_but_times_and_versions_are_not() -> None:
    text = "at 12:30:59 proxy-1 saw 02:00:00:00:00:01 (6.1.195-1, 1.2.3) on ::1, not proxy-10"
    assert re.fullmatch(
        r"at 12:30:59 name-\w{8} saw mac-\w{8} \(6\.1\.195-1, 1\.2\.3\) on ::1, not proxy-10",
        ANONYMIZER.hide(text),
    )
    assert ANONYMIZER.hide("10.8.0.11") != Anonymizer(b"x" * 32).hide("10.8.0.11")


def test_url_with_its_token_gets_one_pseudonym_in_any_context() -> None:
    url = "http://app.corp.example:8080/health?token=secret"
    word = ANONYMIZER.hide(url)
    assert re.fullmatch(r"url-\w{8}", word)
    assert ANONYMIZER.hide(f'check = "{url}"') == f'check = "{word}"'
    assert ANONYMIZER.hide(f"{url}: nobody listens") == f"{word}: nobody listens"


def test_without_anon_a_url_loses_only_its_token() -> None:
    text = 'check = "https://a.example/health?token=secret" # http://b/?x=1&y: status 503'
    left = 'check = "https://a.example/health?..." # http://b/?... status 503'
    assert without_tokens(text) == left


@pytest.mark.parametrize(
    "line",
    [
        "link/ether {} brd ff:ff:ff:ff:ff:ff",
        "bridge forward_delay 1500 bridge_id 8000.{} designated_root 8000.{} root_port 0",
        "fdb {} dev br0, {}",
    ],
)
@pytest.mark.parametrize("write", [":".join, "-".join, lambda parts: ":".join(map(short, parts))])
def test_mac_gets_the_same_pseudonym_in_any_notation(
    line: str, write: Callable[[list[str]], str]
) -> None:
    """`ip -d link` prints the MAC address of a bridge without leading zeros."""
    parts = ["02", "42", "0a", "00", "00", "0c"]
    word = ANONYMIZER.hide("02:42:0a:00:00:0c")
    assert re.fullmatch(r"mac-\w{8}", word)
    assert ANONYMIZER.hide(line.replace("{}", write(parts))) == line.replace("{}", word)


def short(byte: str) -> str:
    return byte.removeprefix("0")


def test_infiniband_address_is_hidden_completely() -> None:
    text = "80:00:02:08:fe:80:00:00:00:00:00:00:f4:52:14:03:00:7b:cb:a1"
    assert re.fullmatch(
        r"link/infiniband mac-\w{8} brd", ANONYMIZER.hide(f"link/infiniband {text} brd")
    )


def test_history_row_reveals_no_client_address() -> None:
    for client in ("203.0.113.9:51000", "[2001:db8:c::9]:51000"):
        hidden = ANONYMIZER.hide(
            f'{{"at": 1797740531.263, "event": "strayed", "client": "{client}"}}'
        )
        assert re.search(r'"client": "\[?ip[46]-\w{8}\]?:51000"', hidden)
        assert hidden.startswith('{"at": 1797740531.263, "event": "strayed"')


def test_ipv4_address_is_hidden_but_its_port_is_kept() -> None:
    assert re.fullmatch(r"ip4-\w{8}:7946", ANONYMIZER.hide("10.8.0.11:7946"))


@pytest.mark.parametrize(
    "listed",
    [
        "edge-2.example",
        "edge-2.example:7946",
        "EDGE-2.example.  # resolve",
        "edge-2\nedge-2.example",
        "10.0.0.0/8\nedge-1.example, edge-2.example",
    ],
)
def test_archive_hides_the_names_of_the_members_file(tmp_path, monkeypatch, listed):
    config, members, archive = (tmp_path / name for name in ("pop.toml", "members", "a.tar.gz"))
    members.write_text(listed)
    config.write_text(
        f'[host]\nid = 1\ninterface = "lo"\n[gossip]\ninsecure = true\nmembers_file = "{members}"\n'
        '[[service]]\nvip = "198.51.100.1"\nport = 443\nprotocol = "tcp"\n'
    )
    monkeypatch.setattr(support, "contents", lambda *_: [("log.txt", "resolve edge-2.example")])
    support.support_command.callback(config, anon=True, archive=archive)
    with tarfile.open(archive) as packed:
        assert re.fullmatch(rb"resolve name-\w{8}", packed.extractfile("support/log.txt").read())


def test_long_texts_are_scanned_once() -> None:
    """A pattern that starts again at each repetition would need hours for these."""
    assert without_tokens(text := "http://" * 500_000) == text
    assert support.MEMBER_WORD.findall("-" * 4_000_000 + " a")[-1] == "a"
    assert ANONYMIZER.hide(text := "abc" * 300_000) == text
