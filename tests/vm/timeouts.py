# SPDX-License-Identifier: BSD-2-Clause
"""Extends the time for which a guest's process waits for an agent's thread.

On a busy machine, one ordinary iteration of an emulated agent can outlast the product's timeouts.
"""

from pyxdp_gossip.agent import thread

TIMEOUT_S = 240.0


def extend_timeouts():
    thread.CALL_TIMEOUT_S = thread.STOP_TIMEOUT_S = TIMEOUT_S
