# SPDX-License-Identifier: BSD-2-Clause
"""Tests the list of other hosts, which are given by address, by name or in a file."""

from __future__ import annotations

import socket
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from pyxdp_gossip.config import member_list
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.gossip import GossipConfig
from pyxdp_gossip.config.member_list import MemberList
from pyxdp_gossip.config.member_source import MemberSource, ResolvedMembers
from pyxdp_gossip.errors import ConfigError

ONE, TWO, SIX = map(ip_address, ("10.8.0.11", "10.8.0.12", "fd00::11"))


def gossip(**keys: Any) -> GossipConfig:
    data = {
        "host": {"id": 1, "interface": "eth0"},
        "gossip": {"port": 7946, "insecure": True, **keys},
        "service": [{"vip": "198.51.100.1", "port": 80, "protocol": "tcp"}],
    }
    return Config.from_dict(data).gossip


def test_members_may_mix_addresses_and_names() -> None:
    found = gossip(members=["10.8.0.11", "proxy-2.Example.net.", "fd00::11", "proxy3"])
    assert found.members == (ONE, SIX)
    assert found.member_names == ("proxy-2.example.net", "proxy3")


@pytest.mark.parametrize(
    "wrong",
    ["10.8.0.300", "10.8.0", "10.8.0.11:7946", "a b", "", "-a", "239.1.1.1", "0.0.0.0", "x" * 64],
)
def test_member_that_is_neither_address_nor_name_is_refused(wrong: str) -> None:
    with pytest.raises(ConfigError, match=rf"\[gossip\] members: '{wrong}' "):
        gossip(members=[wrong])


def test_members_file_may_have_a_bom_crlf_and_comments(tmp_path: Path) -> None:
    path = tmp_path / "members"
    path.write_bytes(b"\xef\xbb\xbf# by a template\r\n\r\n10.8.0.11 \r\n10.8.0.12 # two\r\nthree")
    assert MemberList.load(path) == MemberList((ONE, TWO), ("three",))


def test_invalid_line_in_the_members_file_is_named(tmp_path: Path) -> None:
    path = tmp_path / "members"
    path.write_text("10.8.0.11\n10.8.0.12:7946\n")
    with pytest.raises(ConfigError, match=r"members:2: '10\.8\.0\.12:7946' .* port"):
        MemberList.load(path)


def test_members_are_kept_while_dns_and_the_file_are_unavailable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test replaces the resolver with a fake, and controls its replies."""
    answers = {"three": "10.8.0.13"}

    def getaddrinfo(name: str, *_how: object) -> list[tuple[object, ...]]:
        if name not in answers:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(0, 0, 0, "", (answers[name], 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    path = tmp_path / "members"
    path.write_text("10.8.0.12\nfour\n")
    source = MemberSource(replace(gossip(members=["10.8.0.11", "three"]), members_file=path), 4)
    three, four = map(ip_address, ("10.8.0.13", "10.8.0.14"))
    found = source.poll()
    assert found.addresses == (ONE, TWO, three)
    assert found.errors == (
        "[gossip] members: cannot resolve four: Temporary failure in name resolution",
    )  # fmt: skip
    answers["four"] = "10.8.0.14"
    assert source.poll(refresh_names=False) == found
    assert source.poll() == replace(found, addresses=(ONE, TWO, three, four), errors=())
    answers.clear()
    path.unlink()
    found = source.poll()
    assert found.addresses == (ONE, TWO, three, four)
    assert len(found.errors) == 3
    assert "No such file" in found.errors[0]


def test_member_names_are_resolved_through_etc_hosts() -> None:
    found = MemberSource(gossip(members=["localhost"]), 4).poll()
    assert found.addresses == (ip_address("127.0.0.1"),)


def test_members_file_is_parsed_once_and_only_up_to_the_limit(tmp_path, monkeypatch):
    path = tmp_path / "members"
    source = MemberSource(replace(gossip(members=["10.8.0.11"]), members_file=path), 4)
    monkeypatch.setattr(member_list, "ip_address", parse := Mock(wraps=ip_address))
    path.write_text("10.8.0.12\n" * 300)
    assert source.poll() == source.poll() == ResolvedMembers((ONE, TWO))
    assert parse.call_count == 300
    path.write_text("".join(f"{ONE + number}\n" for number in range(2000)))
    found = source.poll()
    assert (source.poll(), found.addresses, parse.call_count) == (found, (ONE, TWO), 300 + 257)
    assert "members:257: more hosts are listed than the limit of 256" in found.file_error
    path.write_text("")
    assert source.poll() == ResolvedMembers((ONE,))


def test_overlong_line_in_the_members_file_is_not_quoted(tmp_path):
    (path := tmp_path / "members").write_text("a." * 2_000_000)
    with pytest.raises(ConfigError, match=r"members:1: an entry has 4,000,000 characters.{,99}$"):
        MemberList.load(path)
