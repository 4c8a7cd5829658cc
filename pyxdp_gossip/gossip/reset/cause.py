# SPDX-License-Identifier: BSD-2-Clause
"""Determines the cause that the history records for a reset that the agent orders."""

from __future__ import annotations

from pyxdp_gossip._native import UNOWNED, SessionTable, failed_owner
from pyxdp_gossip.event_records import ResetCause
from pyxdp_gossip.gossip.reset.socket_queries import SocketQuery


def reset_cause(
    table: SessionTable, key: bytes, query: SocketQuery | None = None
) -> tuple[ResetCause, int]:
    """Returns why a session's client is reset, and the host that the cause names or `UNOWNED`.

    Args:
        query: the last socket query for the session, if there was any.
    """
    if query is not None and query.unconfirmed_by is not None:
        return ResetCause.OUT_OF_WINDOW, query.unconfirmed_by
    if failed := failed_owner(table, key):
        owner, cause = failed
        return ResetCause(cause), owner
    if query is not None and query.waiting:
        return ResetCause.NO_REPLY, min(member.host for member in query.waiting.values())
    return ResetCause.NO_SOCKET, UNOWNED
