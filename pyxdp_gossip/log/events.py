# SPDX-License-Identifier: BSD-2-Clause
"""Lists the events of the agent's log, with their meanings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

EVENTS: Final = {
    "API request failed": "the API server does not answer or refuses: the agent continues with "
    "what it has",
    "Kubernetes step failed": "the key, services, node label or status cannot be updated",
    "NOTIFY_SOCKET takes nothing": "the service manager does not accept the agent's messages",
    "announce table changed": "VIPs were withdrawn from the `table` that [announce] named before",
    "announced": "a VIP is announced",
    "announcing failed, and begins again": "the checks of [announce] met an unexpected error: "
    "announced VIPs stay announced",
    "attached": "the XDP program is attached to an interface",
    "busy polling": "each AF_XDP loop keeps a CPU busy; `text` names interface settings to change",
    "changed at the next start only": "these settings need a restart of the agent",
    "config warning": "a setting has a risk or no effect: `text` says which",
    "control group refused": "only root may use the control socket",
    "counters": "all counters, as JSON",
    "counters not written": "the file with the counters cannot be written",
    "duplicate host id": "another host has this host's id: give each host its own [host] id",
    "ended": "the agent has ended",
    "foreign routes": "[announce] table has routes of other programs, which may be announced too",
    "forwarding changed": "these services forward strays from now on, or only observe them",
    "generic mode": "the XDP program is slower than it could be: `text` has the reason",
    "host error": "this host's kernel or a file refuses something, or another tool removed a "
    "program: the agent continues and tries again",
    "id not stored": "[host] id_file cannot be written, so this host's id may change at a restart",
    "id taken": "another host has the id that this host picked, so this host picks another",
    "in libxdp's dispatcher": "the interface has several XDP programs, which run in this order",
    "incompatible host": "the versions of another host and this one are too far apart",
    "interface": "an interface is up, down or gone",
    "joining": "the agent joins the POP",
    "keys changed": "the agent uses the new key file: the first key encrypts, all decrypt",
    "leaving with sessions": "the agent leaves the POP while sessions live here: drain first",
    "link resets": "each start and end of the agent interrupts the link of this interface",
    "maps adopted": "the agent continues with the session tables of the one before it",
    "maps rebuilt": "the agent reads all sessions from the kernel again, because it cannot use the "
    "tables of the one before it",
    "member": "member state changed",
    "member forgotten": "a host that died or left is no longer listed",
    "member list": "a member's name or the members' file cannot be read",
    "no AF_XDP": "only the XDP program forwards, because AF_XDP cannot be used: `text` says why",
    "no control socket": "commands such as status and drain cannot reach the agent",
    "no counters": "the agent does not answer with its counters",
    "no listener": "a service has no listener in the interface's VRF, so its connections break",
    "node label": "the label pyxdp-gossip/ready of a Kubernetes node is set or removed",
    "not ready": "this host may not be announced",
    "not reloaded": "the new configuration is not in use",
    "only observing": "strays of some services are counted, but not forwarded",
    "packets lost": "packets between the hosts get lost, because of a setting of the interface",
    "path": "path MTU changed",
    "path too small": "large packets do not reach another host",
    "private mounts": "if the agent is killed, its programs stop as well",
    "problem": "a problem begins; docs/troubleshooting.md explains its `code`",
    "problem over": "a problem is over",
    "program replaced": "the XDP program takes the place of another agent's",
    "queues": "RX queue count changed",
    "queues lent": "another program's AF_XDP sockets take the queues or return them: meanwhile "
    "only the XDP program forwards",
    "ready": "this host may be announced",
    "resets not counted": "the kernel does not let the agent count TCP resets",
    "services added": "connections to these services are kept from now on",
    "services removed": "connections to these services are no longer kept",
    "small MTU": "the MTU between the hosts is too small for clients' largest packets",
    "started": "the agent's process has started",
    "synced": "the session table is complete",
    "synced partly": "synced partly: the sessions of some members did not arrive in time",
    "sysctl": "a setting of the kernel may drop clients' packets: `text` has the command",
    "table grown": "a session table was enlarged",
    "tunnel differs": "another host has a different [dataplane] encapsulation",
    "tunnel port closed": "packets to another host's tunnel port do not arrive there",
    "withdrawn": "a VIP is no longer announced",
}
"""Maps each event name to its meaning, which is also the default `text` of its log line.

Scripts match the event names, so the names stay the same across releases. docs/operating.md has
the same table.
"""


def with_text(event: str, values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns a log line's values. If they lack `text`, the event's meaning is added as `text`."""
    return {"text": EVENTS[event], **values} if event in EVENTS else values


def former_name(event: str, values: Mapping[str, object]) -> str | None:
    """Returns the name that an event had in earlier releases, or None if it was not renamed.

    The former names were whole sentences. Scripts may match either name, so the line of such an
    event is logged a second time under the former name.
    """
    return {
        "config warning": str(values.get("text")),
        "synced partly": "synced partly: the sessions of some members did not arrive in time",
        "announce table changed": "withdrawn: [announce] has another table now",
    }.get(event)
