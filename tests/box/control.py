# SPDX-License-Identifier: BSD-2-Clause
"""Sends control requests to the agents of a box, however little CPU time the agents get."""

import time
from pathlib import Path
from typing import Any

from pyxdp_gossip.api.client import TOO_BUSY, AgentError, send_request
from pyxdp_gossip.popbox import Box
from tests.waiting import WAIT_TIMEOUT_S


def request(box: Box, host: int, name: str, **values: Any) -> Any:
    return request_at(box.host_folder(host) / "control.sock", name, **values)


def request_at(control: Path, name: str, **values: Any) -> Any:
    """Returns the agent's reply, and repeats a request that the agent had no time to execute."""
    limit = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            return send_request(control, name, timeout_s=WAIT_TIMEOUT_S, **values)
        except AgentError as error:
            if str(error) != TOO_BUSY or time.monotonic() > limit:
                raise
