# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a file with errors leads to its own agent or to none, but never to another one."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from pyxdp_gossip.api.client import find_socket
from pyxdp_gossip.cli.export import command as export
from pyxdp_gossip.config.salvage import PINS, salvage
from pyxdp_gossip.errors import ConfigError

COMMON = """[gossip]
key_file = "/etc/gossip.key"  # The socket and the pins are not set here.
members = [
  "10.8.0.11",
]
[[service]]
vip = "198.51.100.0/28"
port = 443
protocol = "tcp"
[dataplane]
hand_off = true
"""
AUTO = ("/run/pyxdp-gossip/host-auto.sock", "/sys/fs/bpf/pyxdp-gossip/host-auto")
THIRD = ("/run/pyxdp-gossip/host-3.sock", "/sys/fs/bpf/pyxdp-gossip/host-3")
FILES = {
    "defaults": (COMMON, AUTO),
    "id": (f"{COMMON}[host]\nid = 3\n", THIRD),
    "dotted id": (f"host.id = 3\n{COMMON}", THIRD),
    "paths": (f'{COMMON}pins = "/b/p"\n[control]\nsocket = "/r/s"\n', ("/r/s", "/b/p")),
}
MISTAKES = [
    ("hand_off", "handoff"),
    ("true", '"maybe"'),
    ("true", "True"),
    ("port", "prot"),
    ("key_file", "keyfile"),
    ("[gossip]", "[gosip]"),
    ("[[service]]", "[[service]"),
    ('/28"', "/28"),
    ("\n]", ""),
    ("true\n", "true\n<<<<<<< HEAD\n"),
    ("[dataplane]", "[gossip]\n[dataplane]"),
]


def socket_of(path: Path) -> str:
    return str(find_socket(None, path))


def pins_of(path: Path) -> str:
    return str(salvage(path, PINS, ConfigError("wrong")).dataplane.pins)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(("right", "wrong"), MISTAKES)
def test_mistake_in_another_key_does_not_hide_the_agent(tmp_path, name, right, wrong):
    text, expected = FILES[name]
    (path := tmp_path / "pop.toml").write_text(text.replace(right, wrong))
    assert (socket_of(path), pins_of(path)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("name", ["id", "dotted id", "paths"])
@pytest.mark.parametrize("typed", ["", "x", '"', "[", "\n"])
def test_no_mistyped_character_leads_to_the_default_agent(tmp_path, name, typed):
    text = FILES[name][0]
    for at in range(len(text)):
        (path := tmp_path / f"{at}.toml").write_text(text[:at] + typed + text[at + 1 :])
        for find in (socket_of, pins_of):
            with suppress(ConfigError):
                assert find(path) not in AUTO, path.read_text()


@pytest.mark.parametrize(
    "text",
    [
        "",
        "server { listen; }",
        f"{COMMON}id = 3",
        f"{COMMON}idd = 3",
        f"{COMMON}[host]\nid = 3\nid = 4",
        f"{COMMON}[host]\nid = -5",
        f"{COMMON}[host]\nid = {{{{ number }}}}",
        f"{COMMON}[host]\nnumber = 3",
        f'{COMMON}folder = "/b/p"\n[control]\npath = "/r/s"',
    ],
)
@pytest.mark.parametrize("find", [socket_of, pins_of])
def test_file_that_leaves_its_agent_in_doubt_is_refused(tmp_path, text, find):
    (path := tmp_path / "pop.toml").write_text(text)
    with pytest.raises(ConfigError):
        find(path)


@pytest.mark.parametrize(("right", "wrong"), MISTAKES)
@pytest.mark.parametrize("metrics", ["", '[metrics]\nlisten = "10.8.0.11:9000"\n'])
def test_exporter_keeps_its_settings_despite_another_mistake(tmp_path, metrics, right, wrong):
    text, expected = FILES["paths"]
    (path := tmp_path / "pop.toml").write_text(text.replace(right, wrong) + metrics)
    config = export._load(path)
    assert (str(config.control_socket), str(config.dataplane.pins)) == expected
    assert config.metrics_listen[1] == 9000 if metrics else config.metrics_listen is None


@pytest.mark.parametrize(
    "metrics", ['[metrcs]\nlisten = "[::]:90"', "[metrics]\nport = 90", '[metrics]\nlisten = "x"']
)
def test_exporter_does_not_guess_its_address(tmp_path, metrics):
    (path := tmp_path / "pop.toml").write_text(COMMON + metrics)
    with pytest.raises(ConfigError):
        export._load(path)
