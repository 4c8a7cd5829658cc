# SPDX-License-Identifier: BSD-2-Clause
"""Tests the ways in which people and templates spell values, and overlapping entries."""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from itertools import permutations
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli import cli
from pyxdp_gossip.config import service, validate
from pyxdp_gossip.config.config import TABLES, Config
from pyxdp_gossip.config.key_file import parse_keys
from pyxdp_gossip.config.schema import to_toml
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.config.value_types import PATH
from pyxdp_gossip.errors import ConfigError
from tests.unit.config.sample_toml import KEY_LINE, PEER, SERVICE, UDP

PREFIX = "198.51.100.0/30"
URL = "http://127.0.0.1:8080/Health"


def load(**tables: Any) -> Config:
    gossip = {"insecure": True} | tables.pop("gossip", {})
    return Config.from_dict({"gossip": gossip, "service": [SERVICE], **tables})


def load_value(setting: str, value: object) -> Config:
    table, key = setting.split(".")
    return load(**{table: [SERVICE | {key: value}] if table == "service" else {key: value}})


def as_template(value: Any) -> str:
    """Formats a value as Jinja does, with a list joined by commas."""
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)


SPELLINGS: dict[str, Callable[[Any], object]] = {
    "quoted": as_template,
    "padded": lambda value: f" {as_template(value)}\t\n",
    "float": lambda value: float(value) if type(value) is int else value,
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_example_of_every_key_is_read_alike_in_each_spelling(spelling: str) -> None:
    for name, table in TABLES.items():
        for key, row in table.keys.items():
            value = tomllib.loads(f"x = {row.example}")["x"]
            if row.kind is not PATH:
                assert row.kind.read(SPELLINGS[spelling](value)) == row.kind.read(value), (
                    name,
                    key,
                )


@pytest.mark.parametrize(
    ("setting", "written", "plain"),
    [
        ("host.id", "03", 3),
        ("host.id", "Auto", None),
        ("host.address", "[2001:DB8::11]", "2001:db8::11"),
        ("host.interfaces", "eth0", ["eth0"]),
        ("host.interfaces", ["eth0", " eth0"], ["eth0"]),
        ("gossip.members", "10.8.0.11", ["10.8.0.11"]),
        ("gossip.members", "10.8.0.11,10.8.0.12,", ["10.8.0.11", "10.8.0.12"]),
        ("gossip.members", ["10.8.0.11", " 10.8.0.11"], ["10.8.0.11"]),
        ("gossip.members", ["Proxy.Example.NET", "proxy.example.net."], ["proxy.example.net"]),
        ("gossip.members", ["[2001:db8::11]"], ["2001:db8::11"]),
        ("gossip.group", "239.1.1.1", "239.1.1.1:6079"),
        ("gossip.group", "[FF05::7:1]", "[ff05::7:1]:6079"),
        ("service.vip", "[2001:db8::1]", "2001:db8::1"),
        ("service.vip", "[2001:db8::]/126", "2001:db8::/126"),
        ("service.vip", [PREFIX, "198.51.100.1", "198.51.100.0/31", PREFIX], PREFIX),
        ("service.vip", ["198.51.100.1", "::ffff:198.51.100.1"], "198.51.100.1"),
        ("service.port", ["80", 80, "79 - 81"], [80, 79, 81]),
        ("service.port", "80,8000\u20138001", [80, 8000, 8001]),
        ("service.port", ["1-4096", "2-4000"], "1-4096"),
        ("service.protocol", ["tcp", "TCP", "Udp"], ["tcp", "udp"]),
        ("dataplane.mss", "AUTO", "auto"),
        ("dataplane.hand_off", "FALSE", False),
        ("dataplane.hand_off", "True", True),
        ("dataplane.cpus", 2, [2]),
        ("table.sessions_v4", "2.097152e+06", 2_097_152),
        ("table.sessions_v4", "2_000_000", 2_000_000),
        ("metrics.listen", "localhost:9469", "127.0.0.1:9469"),
    ],
)
def test_value_is_read_like_its_plain_form(setting: str, written: object, plain: object) -> None:
    assert load_value(setting, written) == load_value(setting, plain)


@pytest.mark.parametrize(
    ("setting", "value", "message"),
    [
        ("service.vip", "198.51.100.1/24", 'ambiguous.*"198.51.100.1".*"198.51.100.0/24"'),
        ("service.vip", [PREFIX, "2001:db8::1/64"], 'ambiguous.*"2001:db8::1".*"2001:db8::/64"'),
        ("service.vip", "198.051.100.001", "ambiguous.*octal"),
        ("service.vip", "198.51.100.1:443", "includes a port"),
        ("service.vip", [PREFIX] * 20 + ["www"], "vip: 'www'"),
        ("service.vip", "[198.51.100.1]", "vip is"),
        ("service.port", "80,,443", "port: ''"),
        ("service.port", "1.000", "write 1000 or 1"),
        ("dataplane.silence_s", "3.00", "silence_s is"),
        ("dataplane.silence_s", "\N{FULLWIDTH DIGIT THREE}", "silence_s is"),
        ("service.port", "1e999", "port is"),
        ("service.port", float("nan"), "port is"),
        ("service.members", ["10.8.0.11"], r"belongs in \[gossip\]"),
        ("gossip.group", "ff05::7:1", r"ambiguous.*\[ADDRESS\]:PORT"),
        ("gossip.members", "", "members: ''"),
        ("gossip.members", ["10.8.0.11, 10.8.0.12"], "comma"),
        ("gossip.members", ["10.8.0.11/24"], "prefix length"),
        ("dataplane.silence_s", 2.5, "silence_s is 2.5"),
        ("dataplane.hand_off", "", "true or false"),
        ("metrics.listen", 9469, 'ambiguous.*"127.0.0.1:9469".*":9469"'),
    ],
)
def test_unclear_value_is_refused_with_the_reason(
    setting: str, value: object, message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        load_value(setting, value)


def test_listen_without_an_address_is_the_wildcard() -> None:
    address, port = load_value("metrics.listen", ":9469").metrics_listen
    assert (address.is_unspecified, port) == (True, 9469)


def test_check_keywords_ignore_letter_case_but_urls_keep_it() -> None:
    assert load(announce={"table": 9, "check": "TCP"}).announce.check == "tcp"
    checks = [load_value("service.check", text).services[0].check for text in ("None", f" {URL} ")]
    assert checks == ["none", URL]


def test_repeated_tables_and_keys_that_agree_count_once() -> None:
    twice = load(service=[SERVICE, SERVICE | {"forward": "on"}], peer=[PEER] * 2, quic=[{}, {}])
    assert twice == load(service=SERVICE, peer=PEER, quic={})
    assert load(gossip={"group": "239.1.1.1:7", "port": 7}) == load(gossip={"group": "239.1.1.1:7"})
    assert parse_keys(f"{KEY_LINE}\n{KEY_LINE} # again", "file") == parse_keys(KEY_LINE, "file")


def test_narrower_prefix_overrides_only_its_own_keys_in_any_order() -> None:
    tables = (
        UDP | {"vip": PREFIX, "forward": "observe", "check": URL},
        UDP | {"vip": "198.51.100.0/31", "sessions": "none", "check": "none"},
        UDP | {"vip": "198.51.100.1", "forward": "on"},
        UDP | {"vip": "198.51.100.2"},
    )
    for order in permutations(tables):
        services = sorted(load(service=list(order)).services)
        assert [(found.forward, found.sessions, found.check) for found in services] == [
            ("observe", "none", "none"),
            ("on", "none", "none"),
            ("observe", "quic", URL),
            ("observe", "quic", URL),
        ]


@pytest.mark.parametrize(
    "option", [{"forward": "observe"}, {"check": URL}, {"sessions": "none"}, {"quic": True}]
)
@pytest.mark.parametrize("entry", [1, 2])
def test_equally_wide_tables_that_disagree_are_refused(option: dict[str, Any], entry: int) -> None:
    tables = [UDP | {"vip": PREFIX}, UDP | {"vip": PREFIX, "port": "440-450"}]
    tables[entry - 1] |= option
    with pytest.raises(ConfigError, match=f"entry {3 - entry}, .*198.51.100.0:443") as caught:
        load(service=tables)
    assert caught.value.place == ("service", entry, *option)


def test_service_limit_counts_an_overridden_vip_once() -> None:
    whole = SERVICE | {"vip": "10.0.0.0/20"}
    assert len(load(service=[whole, SERVICE | {"vip": "10.0.0.1"}]).services) == 4096
    with pytest.raises(ConfigError, match="4,097"):
        load(service=[whole, SERVICE])


def test_spaces_around_a_key_file_count_only_if_that_file_exists(tmp_path: Path) -> None:
    def key_id() -> int:
        return Config.from_dict({"gossip": {"key_file": "key "}}, folder=tmp_path).gossip.keys[0].id

    (tmp_path / "key").write_text(KEY_LINE)
    assert key_id() == 1
    (tmp_path / "key ").write_text(f"2{KEY_LINE}")
    assert key_id() == 21


def test_spaces_stay_in_a_path_and_config_check_warns_of_them(tmp_path: Path) -> None:
    path = tmp_path / "pop.toml"
    path.write_text(to_toml({"gossip": {"insecure": True}, "control": {"socket": "/run/x "}}))
    assert Config.load(path).control_socket == Path("/run/x ")
    assert (
        "warning: [control] socket"
        in CliRunner().invoke(cli, ["config", "check", str(path)]).output
    )


def test_config_show_prints_a_quoted_value_as_it_is_read(tmp_path: Path) -> None:
    path = tmp_path / "pop.toml"
    path.write_text(to_toml({"gossip": {"insecure": "True", "site": " 7", "preset": "LAN"}}))
    lines = CliRunner().invoke(cli, ["config", "show", str(path)]).output.splitlines()
    assert {"gossip.insecure = true", "gossip.site = 7", 'gossip.preset = "lan"'} <= set(lines)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("keys", "ids"), [("", [1]), (KEY_LINE, [1, 2])])
def test_keygen_add_keeps_a_comment_that_is_not_ascii(
    encoding: str, keys: str, ids: list[int], tmp_path: Path
) -> None:
    path = tmp_path / "Z\udcfcrich.key"  # This file name is Latin-1.
    path.write_text(f"# Z\xfcrich\r\n{keys}", encoding=encoding)
    assert CliRunner().invoke(cli, ["keygen", "--add", str(path)]).exit_code == 0
    assert read_text(path).startswith("# Z\xfcrich\n")
    assert [key.id for key in parse_keys(read_text(path), "file")] == ids


def load_text(folder: Path, port: str = "443", more: str = "") -> Config:
    path = folder / "pop.toml"
    service = f'[[service]]\nvip = "198.51.100.1"\nprotocol = "tcp"\nport = {port}'
    path.write_text(f"{service}\n[gossip]\ninsecure = true\n{more}\n")
    return Config.load(path)


@pytest.mark.parametrize(
    ("port", "more", "readings"),
    [
        ("443", "[table]\nsessions_v4 = 500.000", "write 500000 or 500$"),
        ("443", '[dataplane]\nflood_rate_pps = "50.000"', "write 50000 or 50$"),
        ("[80, 8.443]", "", "write 8443 or 8.443$"),
        ('"8,080"', "", 'write "8080" for one number, or "8, 080" for two'),
        ('"80, 8,043"', "", 'write "8043" for one number, or "8, 043" for two'),
        ("443", 'members = "None"', r'write \[\] for no entry, or \["None"\]'),
        ("443", 'members_file = "None"', 'remove the key, or write "./None"'),
        ("443", '[host]\nid_file = "null"', 'remove the key, or write "./null"'),
    ],
)
def test_value_with_two_readings_is_refused_with_both(
    tmp_path: Path, port: str, more: str, readings: str
) -> None:
    with pytest.raises(ConfigError, match=f"is ambiguous.*{readings}"):
        load_text(tmp_path, port, more)


@pytest.mark.parametrize(
    ("port", "ports"), [("500.0", [500]), ('"80,443"', [80, 443]), ('"8, 443"', [8, 443])]
)
def test_number_with_one_reading_is_accepted(tmp_path: Path, port: str, ports: list[int]) -> None:
    assert [service.port for service in load_text(tmp_path, port).services] == ports


@pytest.mark.parametrize(
    "setting", ["dataplane.hand_off_exempt", "dataplane.cpus", "host.interfaces", "gossip.members"]
)
def test_empty_list_is_the_same_as_no_key(setting: str) -> None:
    assert load_value(setting, []) == load()


@pytest.mark.parametrize("ports", ["25,465,587", "53,853", "22,443", "80, 8,443"])
def test_list_of_ports_is_read_as_released(tmp_path: Path, ports: str) -> None:
    services = load_text(tmp_path, f'"{ports}"').services
    assert [service.port for service in services] == list(map(int, ports.split(",")))


def test_repeated_table_is_expanded_once() -> None:
    repeated = [SERVICE | {"port": "1-4096"}] * 2000
    with mock.patch.object(service, "_distinct_ports", wraps=service._distinct_ports) as expand:
        with pytest.raises(ConfigError, match=r"entry 2001.*4,097 services"):
            load(service=[*repeated, SERVICE | {"port": 5000}])
        assert expand.call_count == 2
    with pytest.raises(ConfigError, match=r"entry 2001.*conflicts with entry 1,"):
        load(service=[*repeated, repeated[0] | {"forward": "observe"}])
    assert load(service=repeated) == load(service=repeated[:1])


@pytest.mark.parametrize(("search_s", "count"), [(0, 1), (1000, 5)])
def test_search_for_further_errors_has_a_time_limit(search_s: int, count: int) -> None:
    data = {"gossip": {"insecure": True}, "service": [SERVICE | {"typo": n} for n in range(5)]}
    with mock.patch.object(validate, "SEARCH_S", search_s):
        assert len(validate.find_errors(data, "pop.toml", Path())) == count


def test_overlapping_ranges_are_counted_without_expanding_them() -> None:
    ranges = [f"{first}-{first + 60_000}" for first in range(1, 5001)]
    vips = ["2001:db8::/64", "2001:db8::1", PREFIX, "198.51.100.1", "198.51.100.4"]
    with pytest.raises(ConfigError, match=f"expands to {65_000 * (2**64 + 5):,} services"):
        load(service=[SERVICE | {"vip": vips, "port": ranges}])
