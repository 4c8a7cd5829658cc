# SPDX-License-Identifier: BSD-2-Clause
"""Lists the modules that an agent must not import."""

from __future__ import annotations

NOT_FOR_AGENTS = {
    "pyxdp_gossip.agent.announce.announcer", "pyxdp_gossip.cli.doctor", "pyxdp_gossip.popbox",
    "pyxdp_gossip.cli.replay", "pyxdp_gossip.cli.top",
    "asyncio", "decimal", "difflib", "multiprocessing", "prometheus_client", "pyroute2", "random",
    "rich", "scapy", "shutil", "ssl", "statistics", "structlog", "subprocess", "tempfile",
}  # fmt: skip
"""The modules that an agent with the default configuration never loads."""
