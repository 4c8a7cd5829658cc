# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the configuration page matches the code, and that the example file is valid."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli import cli
from pyxdp_gossip.cli.config import example_lines
from pyxdp_gossip.config.config import TABLES, Config
from pyxdp_gossip.config.key_file import parse_keys
from tools.configuration_page import PAGE, page


def test_configuration_page_matches_the_code() -> None:
    assert PAGE.read_text() == page(), "run `make docs`"


def write_example(folder: Path, text: str) -> Path:
    CliRunner().invoke(cli, ["keygen", "--add", str(folder / "gossip.key")])
    path = folder / "pop.toml"
    path.write_text(text)
    return path


def test_example_configuration_loads_unchanged(tmp_path: Path) -> None:
    config = Config.load(write_example(tmp_path, "\n".join(example_lines())))
    assert (config.host.id, len(config.services), len(config.gossip.keys)) == (3, 1, 1)


def test_example_avoids_the_gossip_port_of_metallb_and_docker_swarm() -> None:
    """Both use UDP port 7946 for their own gossip, on the hosts where a POP's proxies run."""
    assert Config.from_dict({"gossip": {"insecure": True}}).gossip.port != 7946
    assert TABLES["gossip"].keys["port"].example != "7946"


def keys_of_the_example() -> Iterator[tuple[str, str, str]]:
    """Yields (table, key, value) for each setting in the example, even if it is commented out.

    The value is empty if the key has no fixed default.
    """
    table = ""
    for line in example_lines():
        if heading := re.fullmatch(r"#?\[+(\w+)\]+", line):
            table = heading[1]
        elif setting := re.fullmatch(r"#?(\w+) = (?: # like .+|(.+))", line):
            yield table, setting[1], setting[2] or ""


def test_the_example_has_each_key_once() -> None:
    found = [(table, key) for table, key, _ in keys_of_the_example()]
    assert sorted(found) == sorted((name, key) for name in TABLES for key in TABLES[name].keys)


def test_the_example_has_all_active_lines_on_its_first_screen() -> None:
    lines = list(example_lines())
    assert tomllib.loads("\n".join(lines[:25])) == tomllib.loads("\n".join(lines))


def test_commented_out_values_in_the_example_are_the_defaults(tmp_path: Path) -> None:
    whole = tomllib.loads("\n".join(example_lines()))
    whole["service"].append({"vip": "198.51.100.1", "port": 443, "protocol": "udp", "quic": True})
    whole |= {"quic": [{}], "announce": {"table": 7946}}
    write_example(tmp_path, "")
    defaults = Config.from_dict(whole, folder=tmp_path)
    for table, key, value in keys_of_the_example():
        if value and table != "peer":  # a peer has no defaults
            place = whole.setdefault(table, {})
            place = place[0] if isinstance(place, list) else place
            place.setdefault(key, tomllib.loads(f"x = {value}")["x"])
    assert len(whole["dataplane"]) > 10
    assert Config.from_dict(whole, folder=tmp_path) == defaults


# These keys exclude other keys of the example.
ALONE = {"members", "members_file", "port", "insecure", "interfaces"}
OF_TABLES = ("host", "gossip", "dataplane", "table", "control", "announce")
TOGETHER = [(table, key) for table in OF_TABLES for key in TABLES[table].keys if key not in ALONE]


@pytest.mark.parametrize(("table", "key"), TOGETHER, ids=".".join)
def test_example_value_of_each_key_is_accepted(tmp_path: Path, table: str, key: str) -> None:
    whole = tomllib.loads("\n".join(example_lines()))
    whole.setdefault(table, {})[key] = tomllib.loads(f"x = {TABLES[table].keys[key].example}")["x"]
    if table == "announce":
        whole["announce"]["table"] = 7946
    if key == "vni":
        whole["dataplane"]["encapsulation"] = "geneve"
    write_example(tmp_path, "")
    Config.from_dict(whole, folder=tmp_path)


def test_config_show_reports_the_source_of_each_value(tmp_path: Path) -> None:
    path = write_example(tmp_path, "\n".join(example_lines()))
    done = CliRunner().invoke(cli, ["config", "show", str(path), "--json"])
    rows = {
        (row["table"], row["key"]): (row["value"], row["from"]) for row in json.loads(done.output)
    }
    assert rows["gossip", "key_file"] == ('"gossip.key"', "file")
    assert rows["dataplane", "silence_s"] == ("3", "default")


def test_keygen_add_uses_the_next_key_id(tmp_path: Path) -> None:
    path = tmp_path / "gossip.key"
    for _ in range(3):
        done = CliRunner().invoke(cli, ["keygen", "--add", str(path)])
        assert done.exit_code == 0
    assert [key.id for key in parse_keys(path.read_text(), "file")] == [1, 2, 3]
    assert path.stat().st_mode & 0o777 == 0o600
    done = CliRunner().invoke(cli, ["keygen", "--add", str(path), "--id", "2"])
    assert "key id 2 " in str(done.exception)
    assert len(parse_keys(path.read_text(), "file")) == 3


def test_keygen_add_warns_of_a_third_key(tmp_path: Path) -> None:
    words = ["keygen", "--add", str(tmp_path / "gossip.key")]
    outputs = [CliRunner().invoke(cli, words).output for _ in range(3)]
    assert ["to the second line" in output for output in outputs] == [False, False, True]
