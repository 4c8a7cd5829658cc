# SPDX-License-Identifier: BSD-2-Clause
"""`python -m bench.host.memory` measures an agent's memory with the README's configuration.

It needs root, and prints the table of docs/measurements.md.
"""

from __future__ import annotations

import re
import sys
import time
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bench.gossip.memory import PARTS, parts_of
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.failures import BoxError
from tools.paths import ROOT

MIB: Final = 1 << 20
REST_S: Final = 3  # The AF_XDP loops start after the ready file is written.
TRAFFIC_S: Final = 30
CONNECTIONS: Final = 400
REQUESTS_EACH: Final = 3
"""Connections live long enough to be announced, and are then replaced. A page of the writer's part
of the table becomes resident with its first session, so the memory depends on their total."""


def readme_settings() -> dict[str, Any]:
    """Returns the README's configuration, with the paths that a box needs."""
    [example] = re.findall(r"```toml\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    tables = tomllib.loads(example)
    settings = init_settings()
    settings["dataplane"] |= tables["dataplane"]
    return {**settings, "service": tables["service"]}


def map_bytes(pid: int) -> int:
    """Returns the kernel memory of the BPF maps that a process has open, counting each once."""
    sizes = {}
    for path in Path(f"/proc/{pid}/fdinfo").iterdir():
        with suppress(FileNotFoundError):  # The agent has closed this descriptor meanwhile.
            fields = dict(re.findall(r"^(\w+):\s+(\d+)$", path.read_text(), re.MULTILINE))
            if "map_id" in fields:
                sizes[fields["map_id"]] = int(fields["memlock"])
    return sum(sizes.values())


def table_row(state: str, pid: int) -> str:
    """Returns the present memory as a row. Mapped BPF maps count as maps, and not twice."""
    smaps = Path(f"/proc/{pid}/smaps").read_text().splitlines()
    parts = dict(zip(PARTS, parts_of(smaps), strict=True))
    process, maps = round((parts["resident"] - parts["maps"]) / MIB), round(map_bytes(pid) / MIB)
    return f"| {state} | {process} | {maps} | {process + maps} |"


def measure(box: Box) -> None:
    """Prints the memory of host 1's agent at rest, and then while the next hops change."""
    box.start_agents(settings=readme_settings())
    agent = box.agent(1).process
    assert agent is not None
    time.sleep(REST_S)
    print("| MiB | process | BPF maps | total |\n|---|--:|--:|--:|")
    print(table_row("at rest", agent.pid))
    with Crowd(box, CONNECTIONS, seed=1, requests_each=REQUESTS_EACH) as crowd:
        crowd.wait_ready()
        for second in range(TRAFFIC_S):
            box.set_next_hops((1, 2) if second % 2 else (2, 1))
            time.sleep(1)
        print(table_row("under traffic", agent.pid))
        print(f"\nThe clients opened {crowd.finish().connections:,} connections.")


def main() -> None:
    """Runs the measurement in a POP of two hosts."""
    try:
        with Box(hosts=2) as box:
            measure(box)
    except BoxError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
