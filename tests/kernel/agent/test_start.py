# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent's start has no needless import or wait."""

from __future__ import annotations

import re
import sys

from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.unit.agent.unwanted_modules import NOT_FOR_AGENTS

WITHOUT_POLLS = """
import sys
from pyxdp_gossip.__main__ import main
from pyxdp_gossip.cli.run import daemon
daemon.POLL_S = 3600
del sys.argv[1 : sys.argv.index("run")]
main()
"""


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


def test_ready_file_is_written_when_the_join_ends(lone_agent: AgentHost) -> None:
    lone_agent.stop(lone_agent.start_synced(through=(sys.executable, "-c", WITHOUT_POLLS)))
