# SPDX-License-Identifier: BSD-2-Clause
"""Merges all hosts' events for a client into a timeline, and states how each session ended.

The input is the JSON result of `Node.history`. A host with a later release may report events that
this release does not know, and such events are omitted. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

POP_WIDE_EVENTS: Final = ("next_hops_changed", "host_gone", "host_back")
# Different hosts may record the same event at times that differ by up to this much.
SAME_EVENT_WINDOW_S: Final = 3.0
CAUSE_WINDOW_S: Final = (
    120.0  # An event up to this long before a session's end may have caused the end.
)
RESET_CLOSE_REASONS: Final = ("reset_by_client", "lost_by_client", "client_silent")
"""The close reasons that an owner records after another host has reset the client."""
CLOSE_REASON_TEXTS: Final = {
    "closed_by_proxy": "the proxy closed it",
    "closed_by_client": "the client closed it",
    "reset_by_client": "the client reset it",
    "reset_by_proxy": "the proxy reset it",
    "reset_with_unread_data": "the proxy reset it: its socket was closed with unread data",
    "client_silent": "it timed out: the client was not heard any more",
    "killed": "it was killed from outside the proxy, as by `ss -K`",
    "lost_by_client": "the client had no such connection any more, as after a reset by another "
    "host, and said so when the proxy sent more",
}

Event = Mapping[str, Any]
Clock = Callable[[float], str]


def format_timeline(found: Mapping[str, Any], clock: Clock) -> list[str]:
    """Returns the lines of the timeline, grouped by session.

    Args:
        found: The result of `Node.history`.
        clock: Formats a time that is given in seconds since 1970.
    """
    events = merged(found["hosts"])
    sessions: dict[tuple[str, str], list[Event]] = {}
    for one in events:
        if "client" in one:
            sessions.setdefault((one["client"], one["service"]), []).append(one)
    common = [one for one in events if "client" not in one]
    lines = []
    for (client, service), own in sessions.items():
        near = _around(common, own)
        lines.append(f"{client} -> {service}")
        rows = sorted([*own, *near], key=_at)
        lines += [f"  {clock(one['at'])}  {text}" for one in rows if (text := _line(one))]
        lines += [f"  {verdict(own, common)}", ""]
    return lines


def merged(hosts: Iterable[Mapping[str, Any]]) -> Sequence[Event]:
    """Returns all hosts' events in chronological order, each with the host that reported it.

    Reports of the same ECMP change, or of the same host going down or up, become one event. The
    session counts of a merged ECMP change are added up.
    """
    events = [{**one, "host": host["host"]} for host in hosts for one in host["events"]]
    found: list[dict[str, Any]] = []
    noticed: dict[tuple[str, int | None], dict[str, Any]] = {}
    for one in sorted(events, key=_at):
        if one["event"] in POP_WIDE_EVENTS:
            before = noticed.get((one["event"], one.get("by")))
            if before and one["at"] - before["at"] <= SAME_EVENT_WINDOW_S:
                before["sessions"] = before.get("sessions", 0) + one.get("sessions", 0)
                continue
            noticed[one["event"], one.get("by")] = one
        found.append(one)
    return found


def _at(event: Event) -> float:
    return float(event["at"])


def _around(common: Sequence[Event], own: Sequence[Event]) -> list[Event]:
    """Returns the POP-wide events that occurred around the time of a session's own events."""
    begin, end = own[0]["at"] - SAME_EVENT_WINDOW_S, own[-1]["at"] + SAME_EVENT_WINDOW_S
    return [one for one in common if begin <= one["at"] <= end]


def _line(event: Event) -> str:
    """Describes an event in one line, or returns "" for an unknown event."""
    host, by = event["host"], event.get("by")
    match event["event"]:  # An event that matches no case comes from a later release.
        case "strayed":
            why = ", which asked all for its owner" if event["searched"] else ""
            return f"its packets begin to come by host {by}{why}; host {host} has it"
        case "handed_off":
            return f"host {by} handed the new connection to host {host}"
        case "moved":
            return f"they come by host {by} now"
        case "ended":
            return f"ended on host {host}: {CLOSE_REASON_TEXTS.get(event['how'], event['how'])}"
        case "told":
            what = "told" if event.get("service", "").startswith("udp") else "reset"
            return f"host {host} {what} the client: no host had the session"
        case "next_hops_changed":
            return f"the router's next hops changed: {event['sessions']:,} sessions strayed"
        case "host_gone":
            return f"host {by} died or left"
        case "host_back":
            return f"host {by} is back"
        case "gap":
            return f"host {host} noted nothing for {event['seconds']:,} s: no agent ran there"
    return ""


def verdict(own: Sequence[Event], common: Sequence[Event]) -> str:
    """Returns one sentence on the session's outcome, based on its last event."""
    last = own[-1]
    match last["event"]:
        case "ended":
            if (host := _reset_by(own)) is not None:
                return f"Host {host} reset the client, though host {last['host']} had the session."
            how = str(CLOSE_REASON_TEXTS.get(last["how"], last["how"]))
            return f"{how[0].upper()}{how[1:]}.{_kept(own)}"
        case "told":
            return _explain_missing_owner(last["at"], common)
        case "strayed" | "handed_off" | "moved":
            host, by = last["host"], last["by"]
            return f"Nothing says that it ended: host {host} has it, by way of host {by}."
    return "What became of it only a later release can say."


def _reset_by(own: Sequence[Event]) -> int | None:
    """Returns the host that ended the session by resetting its client, or None."""
    end = own[-1]
    if end["how"] not in RESET_CLOSE_REASONS:
        return None
    resets = [
        one for one in own if one["event"] == "told" and end["at"] - one["at"] <= CAUSE_WINDOW_S
    ]
    return resets[-1]["host"] if resets else None


def _kept(own: Sequence[Event]) -> str:
    end = own[-1]
    if len(own) > 1 and own[-2]["event"] == "handed_off":
        return ""
    if "by" not in end or end["how"] in ("client_silent", "lost_by_client"):
        return ""
    return f" It had been kept for {end['strayed_s']:,.0f} s by forwarding."


def _explain_missing_owner(at: float, common: Sequence[Event]) -> str:
    gone = [
        one["by"]
        for one in common
        if one["event"] == "host_gone" and 0 <= at - one["at"] <= CAUSE_WINDOW_S
    ]
    if gone:
        return f"It ended with its host: host {gone[-1]} had gone shortly before."
    return "No host had it: it had ended before, or the proxy was started anew."
