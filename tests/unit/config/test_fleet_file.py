# SPDX-License-Identifier: BSD-2-Clause
"""Tests the configuration that is the same on all hosts, and its lists of services."""

from __future__ import annotations

import json
import tomllib
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli import cli
from pyxdp_gossip.cli.init import service_lines
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.host import AUTO_ID
from pyxdp_gossip.config.summary import summarize
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.popbox.agents import to_toml, write_key_file

SERVICE = {
    "vip": ["198.51.100.0/24", "2001:db8:100::/120"],
    "port": [80, 443],
    "protocol": ["tcp", "udp"],
}
SUMMARY = "tcp+udp 198.51.100.0/24, 2001:db8:100::/120 port 80, 443"


def load(*services: dict[str, Any], **gossip: Any) -> Config:
    return Config.from_dict({"gossip": {"insecure": True, **gossip}, "service": list(services)})


def run(folder: Path, command: str, **gossip: Any) -> Any:
    if not (folder / "key").exists():
        write_key_file(folder / "key")
    path = folder / "pop.toml"
    path.write_text(to_toml({"gossip": {"key_file": "key", **gossip}, "service": [SERVICE]}))
    return CliRunner().invoke(cli, ["config", command, str(path)])


def test_file_needs_nothing_that_is_specific_to_a_host() -> None:
    config = load(SERVICE)
    assert (config.host.id, config.host.interface) == (AUTO_ID, "")
    assert (str(config.gossip.group), config.gossip.port) == ("239.192.7.1", 6079)
    assert len(config.services) == 512 * 2 * 2
    assert list(summarize(config.services)) == [SUMMARY]
    assert load(members=["10.8.0.11"]).gossip.port == 6079


def test_port_range_is_expanded_and_summarised() -> None:
    config = load({"vip": "198.51.100.1", "port": [22, "8000-8099"], "protocol": "tcp"})
    assert [service.port for service in config.services] == [22, *range(8000, 8100)]
    assert list(summarize(config.services)) == ["tcp 198.51.100.1 port 22, 8000-8099"]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"vip": "2001:db8::/64"}, "limit is 4,096"),
        ({"port": "1-5"}, "5,120 services"),
        ({"port": "90-80"}, "port: .*80-90"),
        ({"vip": "198.51.100.1/24"}, "vip: '198.51.100.1/24'"),
        ({"vip": []}, r"vip is \[\]"),
        ({"quic": True}, r"\[host\] id: .*quic"),
    ],
)
def test_wrong_list_is_refused(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load(SERVICE | changes)


def test_config_show_summarises_the_services(tmp_path: Path) -> None:
    lines = run(tmp_path, "show").output.splitlines()
    assert len([line for line in lines if "198.51.100" in line]) == 1
    assert SUMMARY in lines[-1]


def test_config_check_reads_the_members_file(tmp_path: Path) -> None:
    for text, status in (("10.8.0.11\n", 0), ("10.8.0.11:6079\n", 2)):
        (tmp_path / "members").write_text(text)
        assert run(tmp_path, "check", members_file="members").exit_code == status


def test_config_check_limits_the_size_of_the_key_file(tmp_path: Path) -> None:
    done = run(tmp_path, "check", key_file="/dev/zero")
    assert done.exit_code == 2
    assert "is larger than 65536 bytes" in done.output


def found_services(prefixes: list[str], *listeners: tuple[str, str, int]) -> tuple[Any, list[str]]:
    notes: list[str] = []
    parsed = [(name, ip_address(address), port) for name, address, port in listeners]
    lines = service_lines([ip_network(prefix) for prefix in prefixes], parsed, {}, notes)
    return tomllib.loads("\n".join(lines)).get("service"), notes


def test_init_describes_wildcard_listeners_in_one_table() -> None:
    proxy = [(name, "::", port) for name in ("tcp", "udp") for port in (80, 443)]
    own = [("tcp", "0.0.0.0", 22), ("udp", "0.0.0.0", 123), ("tcp", "127.0.0.1", 8080)]
    assert found_services(SERVICE["vip"], *proxy, *own) == ([SERVICE], [])


def test_init_follows_specific_listeners_and_leaves_out_a_huge_prefix() -> None:
    listeners = ("tcp", "::", 443), ("udp", "198.51.100.2", 53)
    services, notes = found_services(["198.51.100.0/30", "2001:db8::/64"], *listeners)
    assert services == [
        {"vip": "198.51.100.0/30", "port": 443, "protocol": "tcp"},
        {"vip": "198.51.100.2", "port": 53, "protocol": "udp"},
    ]
    (note,) = notes
    assert note.startswith("2001:db8::/64 ")
    assert "4,096" in note


@pytest.mark.parametrize(
    ("prefixes", "port", "cause"),
    [
        ([], 443, "on lo"),
        (["198.51.100.1"], 22, "198.51.100.1"),
        (["10.0.0.0/8"], 443, "4,096"),
    ],
)
def test_init_names_one_cause_if_it_finds_no_service(
    prefixes: list[str], port: int, cause: str
) -> None:
    services, (note,) = found_services(prefixes, ("tcp", "::", port))
    assert services is None
    assert cause in note


def test_config_check_warns_of_a_file_without_services(tmp_path: Path) -> None:
    path = tmp_path / "pop.toml"
    write_key_file(tmp_path / "key")
    path.write_text('[gossip]\nkey_file = "key"\n')
    done = CliRunner().invoke(cli, ["config", "check", "--json", str(path)])
    (warning,) = json.loads(done.output)["warnings"]
    assert (done.exit_code, "[[service]]" in warning) == (0, True)
