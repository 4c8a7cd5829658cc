# SPDX-License-Identifier: BSD-2-Clause
"""Converts anomalies to JSON values, whose names are stable across releases."""

from __future__ import annotations

from typing import Any, Final

from pyxdp_gossip.addresses import format_endpoint
from pyxdp_gossip.event_records import CloseReason, EventKind, ResetCause
from pyxdp_gossip.gossip.wire.messages import Anomaly
from pyxdp_gossip.session import PROTOCOL_NUMBERS

NO_HOST: Final = 0xFFFF
NAMES: Final = {
    EventKind.STRAYED: "strayed",
    EventKind.HANDED_OFF: "handed_off",
    EventKind.MOVED: "moved",
    EventKind.ENDED: "ended",
    EventKind.RESET: "told",
    EventKind.CHANGE: "next_hops_changed",
    EventKind.HOST_DOWN: "host_gone",
    EventKind.HOST_UP: "host_back",
    EventKind.GAP: "gap",
}
CLOSE_REASON_NAMES: Final = {
    CloseReason.BY_HOST: "closed_by_proxy",
    CloseReason.BY_CLIENT: "closed_by_client",
    CloseReason.CLIENT_RESET: "reset_by_client",
    CloseReason.HOST_RESET: "reset_by_proxy",
    CloseReason.UNREAD: "reset_with_unread_data",
    CloseReason.SILENT: "client_silent",
    CloseReason.ABORTED: "killed",
    CloseReason.DISOWNED: "lost_by_client",
}
RESET_CAUSE_NAMES: Final = {cause: cause.name.lower() for cause in ResetCause}
# These causes name a host that was queried for the session, and that need not be its owner.
QUERY_CAUSES: Final = (ResetCause.NO_REPLY, ResetCause.OUT_OF_WINDOW)


def anomaly_dict(event: Anomaly) -> dict[str, Any]:
    """Returns the anomaly's time in seconds since 1970, its name, and the fields of its kind.

    An unknown kind, close reason or cause, from a later release, gets its number as its name. A
    reset in a stored history may have neither a cause nor an owner.
    """
    kind, number = event.kind, event.number
    found: dict[str, Any] = {"at": event.at_ms / 1000, "event": _name(NAMES, kind)}
    if event.port:
        found["client"] = format_endpoint(event.client, event.client_port)
        is_udp = event.protocol == PROTOCOL_NUMBERS["udp"]
        found["service"] = ("udp " if is_udp else "") + format_endpoint(event.vip, event.port)
    if event.host != NO_HOST and kind != EventKind.RESET:
        found["by"] = event.host
    if kind == EventKind.STRAYED:
        found["searched"] = bool(event.detail)
    elif kind == EventKind.ENDED:
        found["how"] = _name(CLOSE_REASON_NAMES, event.detail)
        found["strayed_s"] = number / 1000
    elif kind == EventKind.RESET and event.detail:
        found["cause"] = _name(RESET_CAUSE_NAMES, event.detail)
        if event.host != NO_HOST:
            found["queried" if event.detail in QUERY_CAUSES else "owner"] = event.host
    elif kind == EventKind.CHANGE:
        found["sessions"] = number
    elif kind == EventKind.GAP:
        found["seconds"] = number
    return found


def _name(names: dict[Any, str], number: int) -> str:
    return names.get(number, str(number))
