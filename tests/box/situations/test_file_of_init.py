# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the situations, `make chaos` and `bench overhead` use the file that `init` writes."""

from __future__ import annotations

import tomllib
from pathlib import Path
from typing import Any

from bench.host import overhead
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.processes import python_command
from tests.box.chaos import schedule
from tests.box.kept import MakeBox
from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.runner.stage import Stage
from tools.paths import ROOT

OF_THE_BOX = {"host.id", "dataplane.pins", "dataplane.cgroup", "control.socket", "gossip.key_file"}
OF_THE_BOX |= {"gossip.group"}  # `init` adds the default port.


def keys_of(path: Path) -> dict[str, Any]:
    """Returns a file's keys, except for the services and the keys that a box must set."""
    tables = tomllib.loads(path.read_text())
    del tables["service"]
    found = {f"{name}.{key}": value for name in tables for key, value in tables[name].items()}
    return {key: value for key, value in found.items() if key not in OF_THE_BOX}


def run_init(box: Box, folder: Path) -> Path:
    argv = python_command("pyxdp_gossip", "init", "--folder", str(folder))
    box.run_in(box.host_namespace(1), ["env", "-C", str(ROOT), *argv])
    return folder / "pop.toml"


def test_situation_has_the_file_that_init_writes(make_box: MakeBox, tmp_path: Path) -> None:
    situation = SITUATIONS["next hops changed once"]
    box = make_box(hosts=1, **situation.box)
    stage, agent = Stage(box, situation, has_agents=True, hand_off=True), box.agent(1)
    stage.start_slow_proxies([1])
    written = run_init(box, tmp_path)
    agent.configure(stage.settings[1])
    assert keys_of(agent.config) == keys_of(written)
    assert Config.load(agent.config).gossip.group == Config.load(written).gossip.group
    assert set(Config.load(agent.config).services) == set(Config.load(written).services)

    agent.configure(Stage(box, situation, has_agents=True, hand_off=False).settings[1])
    assert keys_of(written).items() ^ keys_of(agent.config).items() == {
        ("dataplane.hand_off", True)
    }


def test_chaos_and_overhead_have_the_file_that_init_writes(
    make_box: MakeBox, tmp_path: Path
) -> None:
    box = make_box(hosts=1)
    written, agent = keys_of(run_init(box, tmp_path)), box.agent(1)
    chaos = schedule.situation(1, schedule.draw(1, 5), schedule.History())
    agent.configure(Stage(box, chaos, has_agents=True, hand_off=True).settings[1])
    assert keys_of(agent.config) == written

    agent.configure(
        overhead.settings_of(
            overhead.Host("ours", 1, tmp_path, tmp_path), "xdp", "gue", hand_off=True
        )
    )
    own = {
        "host.interface": "eth0",
        "gossip.members": ["10.8.1.1"],
        "dataplane.encapsulation": "gue",
    }
    assert keys_of(agent.config) == written | own
