# SPDX-License-Identifier: BSD-2-Clause
"""Tests that clients can migrate if Envoy and the agents are configured as in quic.md."""

from __future__ import annotations

import base64
import re
import tomllib
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, change_hops, crowd, start_servers
from tests.box.kept import MakeBox
from tools import udp_programs
from tools.paths import ROOT

PAGE: Final = ROOT / "docs/guide/quic.md"
ENVOY: Final = ROOT / "examples/envoy/quic-lb.yaml"
SECTION: Final = "### Envoy\n"
KEY: Final = "8f95f09245765f80256934e50c66207f"


def examples() -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns Envoy's YAML, to which the page links, and the page's TOML for the agents."""
    section = PAGE.read_text().partition(SECTION)[2]
    agents = re.search(r"^```toml\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    assert agents
    return yaml.safe_load(ENVOY.read_text())["static_resources"], tomllib.loads(agents[1])


def envoy(folder: Path, host: int) -> list[str]:
    """Writes Envoy's configuration with the page's additions, and returns its command line."""
    example, _ = examples()
    file, key = folder / "envoy.yaml", folder / "quic.bin"
    key.write_bytes(bytes.fromhex(KEY))
    whole = yaml.safe_load(servers.envoy_configuration(folder, host))
    options = example["listeners"][0]["udp_listener_config"]["quic_options"]
    generator = options["connection_id_generator_config"]["typed_config"]
    assert base64.b64decode(generator["server_id"]["inline_bytes"]) == b"\0\1"
    generator["server_id"]["inline_bytes"] = base64.b64encode(host.to_bytes(2)).decode()
    example["secrets"][0]["generic_secret"]["secrets"]["encryption_key"]["filename"] = str(key)
    whole["static_resources"]["secrets"] = example["secrets"]
    whole["static_resources"]["listeners"][0]["udp_listener_config"]["quic_options"] = options
    file.write_text(yaml.safe_dump(whole))
    return [udp_programs.envoy(), "-c", str(file), *servers.ENVOY_OPTIONS]


@pytest.mark.full
def test_envoy_clients_can_migrate_if_connection_ids_name_the_host(
    make_box: MakeBox, tmp_path: Path
) -> None:
    _, agents = examples()
    key = tmp_path / agents["quic"][0]["key_file"]
    key.write_text(f"{KEY}\n")
    key.chmod(0o600)
    agents["quic"][0]["key_file"] = str(key)
    box = make_box(hosts=3, proxy="none")
    start_servers(box, envoy)
    box.start_agents(settings={**SETTINGS, **agents})
    with crowd(box, 100, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        clients.tell("migrate")
        change_hops(box, 5, 0.5)
        clients.tell("migrate")
        result = clients.finish()
    assert result.broken == 0, result
