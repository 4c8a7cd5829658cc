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
# An event up to this long before a session's end may have caused the end.
CAUSE_WINDOW_S: Final = 120.0
RESET_CLOSE_REASONS: Final = ("reset_by_client", "lost_by_client", "client_silent")
"""The close reasons that an owner records after another host has reset the client."""
CLOSE_REASON_TEXTS: Final = {
    "closed_by_proxy": "the proxy closed it",
    "closed_by_client": "the client closed it",
    "reset_by_client": "the client reset it",
    "reset_by_proxy": "the proxy reset it",
    "reset_with_unread_data": "the proxy closed it with unread data, which causes a reset",
    "client_silent": "it timed out because the client stopped responding",
    "killed": "its socket was killed from outside the proxy, for example by `ss -K`",
    "lost_by_client": "the client had already lost the connection, and replied with a reset",
}
RESET_CAUSE_TEXTS: Final = {
    "owner_down": "the session's owner, host {owner}, was down or had left the POP",
    "owner_unreachable": "the session's owner, host {owner}, was unreachable from host {host}",
    "owner_restarted": "the session's owner, host {owner}, lost it by restarting or rejoining",
    "unclaimed": "no host claimed the session, although its packets were sent to all hosts",
    "no_agent": "retransmissions went unanswered, and no agent was running to find the owner",
    "no_socket": "no reachable host had a socket for the session",
    "no_reply": "no owner was found, and host {queried} did not reply to the query",
    "out_of_window": "the client's segments were outside the TCP window on host {queried}",
}
FAILED_OWNER_CAUSES: Final = ("owner_down", "owner_restarted")
RESET_ADVICE: Final = {
    "owner_unreachable": "Check the network between the two hosts, and run `pyxdp-gossip status`.",
    "no_agent": "Start the agent on host {host}.",
    "no_reply": "Check host {queried} and the network path to it.",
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
    for event in events:
        if "client" in event:
            sessions.setdefault((event["client"], event["service"]), []).append(event)
    common = [event for event in events if "client" not in event]
    lines = []
    for (client, service), own in sessions.items():
        near = _around(common, own)
        lines.append(f"{client} -> {service}")
        rows = sorted([*own, *near], key=_at)
        lines += [f"  {clock(row['at'])}  {text}" for row in rows if (text := _line(row))]
        lines += [f"  {verdict(own, common)}", ""]
    return lines


def merged(hosts: Iterable[Mapping[str, Any]]) -> Sequence[Event]:
    """Returns all hosts' events in chronological order, each with the host that reported it.

    Reports of the same ECMP change, or of the same host going down or up, become one event. The
    session counts of a merged ECMP change are added up.
    """
    events = [{**event, "host": host["host"]} for host in hosts for event in host["events"]]
    found: list[dict[str, Any]] = []
    noticed: dict[tuple[str, int | None], dict[str, Any]] = {}
    for event in sorted(events, key=_at):
        if event["event"] in POP_WIDE_EVENTS:
            before = noticed.get((event["event"], event.get("by")))
            if before and event["at"] - before["at"] <= SAME_EVENT_WINDOW_S:
                before["sessions"] = before.get("sessions", 0) + event.get("sessions", 0)
                continue
            noticed[event["event"], event.get("by")] = event
        found.append(event)
    return found


def _at(event: Event) -> float:
    return float(event["at"])


def _around(common: Sequence[Event], own: Sequence[Event]) -> list[Event]:
    """Returns the POP-wide events that occurred around the time of a session's own events."""
    begin, end = own[0]["at"] - SAME_EVENT_WINDOW_S, own[-1]["at"] + SAME_EVENT_WINDOW_S
    return [event for event in common if begin <= event["at"] <= end]


def _line(event: Event) -> str:
    """Describes an event in one line, or returns "" for an unknown event."""
    host, by = event["host"], event.get("by")
    match event["event"]:  # An event that matches no case comes from a later release.
        case "strayed":
            why = ", after searching all hosts for the owner" if event["searched"] else ""
            return f"host {by} began forwarding the client's packets to the owner, host {host}{why}"
        case "handed_off":
            return f"host {by} handed off the new connection to host {host}"
        case "moved":
            return f"host {by} now forwards the client's packets"
        case "ended":
            return f"ended on host {host}: {CLOSE_REASON_TEXTS.get(event['how'], event['how'])}"
        case "told":
            return f"host {host} {_reset_action(event)}: {_reset_cause(event)}"
        case "next_hops_changed":
            moved = f"{event['sessions']:,} sessions now arrive at the wrong host"
            return f"the router's next hops changed: {moved}"
        case "host_gone":
            return f"host {by} went down or left the POP"
        case "host_back":
            return f"host {by} is back"
        case "gap":
            gap = f"its history has no record of the previous {event['seconds']:,} s"
            return f"the agent on host {host} started; {gap}"
    return ""


def _reset_action(event: Event) -> str:
    if event.get("service", "").startswith("udp"):
        return "passed the client's datagrams to its local server"
    return "reset the client"


def _reset_cause(event: Event) -> str:
    """Describes the recorded cause of a reset."""
    if "cause" not in event:
        return "the cause is unknown, because an earlier version did not record it"
    text = RESET_CAUSE_TEXTS.get(event["cause"], "the cause ({cause}) is unknown to this version")
    return _filled(text, event)


def _filled(text: str, event: Event) -> str:
    """Fills in an event's fields. Another host sent the event, so a field may be missing."""
    return text.format_map({"owner": "?", "queried": "?", **event})


def verdict(own: Sequence[Event], common: Sequence[Event]) -> str:
    """Returns a summary of the session's outcome, based on its last event."""
    last = own[-1]
    match last["event"]:
        case "ended":
            if (reset := _reset_before(own)) is not None:
                had_it = f"Host {last['host']} still had the session."
                return f"{_reset_summary(reset, common)} {had_it}"
            how = str(CLOSE_REASON_TEXTS.get(last["how"], last["how"]))
            return f"{how[0].upper()}{how[1:]}.{_kept(own)}"
        case "told":
            return _reset_summary(last, common)
        case "strayed" | "handed_off" | "moved":
            host, by = last["host"], last.get("by", "?")
            return (
                "The session's end is not recorded. "
                f"Host {by} last forwarded its packets to host {host}."
            )
    return "This version of pyxdp-gossip does not recognize the session's last event."


def _reset_before(own: Sequence[Event]) -> Event | None:
    """Returns the reset with which another host ended the session, or None."""
    end = own[-1]
    if end["how"] not in RESET_CLOSE_REASONS:
        return None
    resets = [
        event
        for event in own
        if event["event"] == "told" and end["at"] - event["at"] <= CAUSE_WINDOW_S
    ]
    return resets[-1] if resets else None


def _kept(own: Sequence[Event]) -> str:
    end = own[-1]
    if len(own) > 1 and own[-2]["event"] == "handed_off":
        return ""
    if "by" not in end or end["how"] in ("client_silent", "lost_by_client"):
        return ""
    return f" Forwarding had kept the session alive for {end['strayed_s']:,.0f} s."


def _reset_summary(reset: Event, common: Sequence[Event]) -> str:
    """States who reset the client and why, and what the operator can do."""
    summary = f"Host {reset['host']} {_reset_action(reset)}: {_reset_cause(reset)}."
    if advice := RESET_ADVICE.get(reset.get("cause", "")):
        return f"{summary} {_filled(advice, reset)}"
    gone = [
        event.get("by", "?")
        for event in common
        if event["event"] == "host_gone" and 0 <= reset["at"] - event["at"] <= CAUSE_WINDOW_S
    ]
    if gone and reset.get("cause") not in FAILED_OWNER_CAUSES:
        return f"{summary} Host {gone[-1]} had gone down or left shortly before."
    return summary
