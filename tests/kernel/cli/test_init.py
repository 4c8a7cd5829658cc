# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `init` writes a configuration with which this host's agent starts."""

from __future__ import annotations

import socket
import tomllib

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli.init import init_command
from pyxdp_gossip.dataplane.drivers import quirks
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.host_commands import init


def test_init_warns_if_the_first_start_resets_the_link(
    lone_agent: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quirks, "RESETS_LINK", {"veth"})
    lone_agent.namespace.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    words = ["--folder", str(lone_agent.folder / "etc")]
    output = lone_agent.namespace.run(CliRunner().invoke, init_command, words).output
    assert f"one host at a time: the link of {DEVICE} goes down" in output


def test_init_finds_the_services_and_never_overwrites(lone_agent: AgentHost) -> None:
    space, folder = lone_agent.namespace, lone_agent.folder / "etc"
    space.ip("link set lo up")
    space.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    space.ip("addr replace 198.51.100.1/32 dev lo")
    space.ip("route add local 203.0.113.16/28 dev lo")
    with space.run(socket.create_server, ("", 443)), space.run(socket.create_server, ("", 22)):
        status, output = init(lone_agent)
    assert status == 0, output
    assert "UDP 6079 (gossip) and 6080 (tunnel)" in output
    written = tomllib.loads((folder / "pop.toml").read_text())
    assert written == {
        "gossip": {"key_file": "gossip.key"},
        "dataplane": {"hand_off": True, "mss": "auto"},
        "service": [{"vip": ["198.51.100.1", "203.0.113.16/28"], "port": 443, "protocol": "tcp"}],
    }
    assert (folder / "gossip.key").stat().st_mode & 0o777 == 0o600

    before = {path: path.read_bytes() for path in folder.iterdir()}
    assert init(lone_agent)[0] == 2
    (folder / "pop.toml").unlink()
    with space.run(socket.create_server, ("", 443)):
        assert init(lone_agent)[0] == 0
    assert {path: path.read_bytes() for path in folder.iterdir()} == before

    lone_agent.tables |= {
        "host": {"id_file": str(folder / "host-id")},
        "gossip": {"key_file": "etc/gossip.key"},
        "service": written["service"],
    }
    lone_agent.configure({"dataplane": written["dataplane"]})
    process = lone_agent.start_synced()
    assert lone_agent.counters(process)["host"] == 11  # These are the low bits of 10.8.0.11.
    lone_agent.stop(process)
