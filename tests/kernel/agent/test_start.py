# SPDX-License-Identifier: BSD-2-Clause
"""Tests which modules an agent imports, because each costs startup time and memory."""

from __future__ import annotations

import re

from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.unit.agent.unwanted_modules import NOT_FOR_AGENTS


def test_agent_imports_no_unneeded_modules(lone_agent: AgentHost) -> None:
    """The test covers the agent's whole life, so late imports count too.

    Only with `through` does the agent run in a new interpreter that imports everything itself.
    """
    agent = lone_agent.start_synced(through=("env", "PYTHONPROFILEIMPORTTIME=1"))
    agent.terminate()
    stderr = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    loaded = set(re.findall(r"^import time:.*\| +(\S+)$", stderr, re.MULTILINE))
    assert "pyxdp_gossip.agent.agent" in loaded
    assert not NOT_FOR_AGENTS & loaded
