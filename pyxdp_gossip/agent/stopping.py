# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether a stopping agent leaves its programs attached.

A supervisor sends the same signal for a restart as for a stop, and the host stays a next hop in
both cases. Without the programs, its kernel would reset the other hosts' clients. So unless
`[host] on_stop` is set, the programs are detached only by Ctrl-C, or if no other host needs them.

If all agents leave the POP at once, clients whose packets arrive at other hosts are reset within 7
seconds instead of 3.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.api.members import MemberState
from pyxdp_gossip.errors import GossipError

DETACH: Final = "pyxdp-gossip detach --config"


def stays_attached(
    on_stop: str | None,
    peers: Iterable[MemberState],
    has_unreturnable: Callable[[], bool],
    *,
    is_ctrl_c: bool,
) -> bool:
    """Returns whether the programs stay attached.

    A dead peer counts as another host. It may only be cut off, and then forwards strays to this
    host again once the outage has ended.

    Args:
        has_unreturnable: returns whether this host has UDP sessions that only an agent can end.
            Their server may end with the agent, so the host leaves. The other hosts would
            otherwise keep forwarding its clients, which would get no reply.
    """
    if on_stop:
        return on_stop == "stay"
    if is_ctrl_c or all(state is MemberState.LEFT for state in peers):
        return False
    # The agent may have failed, or a Node's program may have dropped its privileges.
    with suppress(GossipError, RuntimeError, OSError):
        return not has_unreturnable()
    return True


def is_ending_by_ctrl_c() -> bool:
    """Returns whether Ctrl-C is ending the calling thread's work."""
    if signal.getsignal(signal.SIGTERM) is signal.default_int_handler:
        return False  # A supervisor's signal raises KeyboardInterrupt too.
    # When the interpreter exits, `last_value` has the exception that nothing has caught.
    if isinstance(sys.exception() or getattr(sys, "last_value", None), KeyboardInterrupt):
        return True
    # `asyncio.run` cancels its task first, and raises KeyboardInterrupt only afterwards. Its signal
    # handler is a partial of a method of the `asyncio.Runner`, which counts the signals.
    method = getattr(signal.getsignal(signal.SIGINT), "func", None)
    return bool(getattr(getattr(method, "__self__", None), "_interrupt_count", 0))


def log_stay(log: Logger, remedy: str) -> None:
    """Logs that the programs outlive the agent. `remedy` describes how to remove them."""
    text = f"the BPF programs stay attached and keep forwarding; to remove them, {remedy}"
    log.info("still attached", text=text)
