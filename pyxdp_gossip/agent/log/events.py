# SPDX-License-Identifier: BSD-2-Clause
"""Lists the events of the agent's log, with their meanings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

EVENTS: Final = {
    "API object ignored": "an object in Kubernetes cannot be read: all other objects still apply",
    "API request failed": "the API server did not respond, or refused a request: the agent "
    "keeps its last known state",
    "Kubernetes step failed": "the agent cannot update the gossip key, the services, the node "
    "label or its status in Kubernetes",
    "mode not applied": "the XDP program keeps the previous agent's mode, not the configured one",
    "NOTIFY_SOCKET takes nothing": "the service manager does not accept the agent's messages",
    "announce table changed": "[announce] table has changed, so the routes in the "
    "old `table` were removed",
    "announced": "a VIP is offered to the routing daemon",
    "announcing failed, and begins again": "the health checks restart after an unexpected error; "
    "the VIPs' routes are kept",
    "attached": "the XDP program is attached to an interface",
    "busy polling": "each AF_XDP loop keeps a CPU busy; `text` lists any interface settings to "
    "change",
    "changed at the next start only": "these settings need a restart of the agent",
    "config warning": "a setting is risky or has no effect: see `text`",
    "control group refused": "a group of [control] cannot be applied, so only root may use the "
    "control socket of that group",
    "counters": "all counters, as JSON",
    "counters not written": "the file with the counters cannot be written",
    "drain continued": "this host was drained before the agent started: `undrain` ends the drain",
    "drain not stored": "the start or end of a drain cannot be stored, so a restart of the agent "
    "undoes it",
    "duplicate host id": "another host has this host's id: give each host its own [host] id",
    "ended": "the agent has stopped",
    "foreign routes": "other programs have routes in [announce] table, and these may be announced "
    "too",
    "forwarding changed": "the `forward` setting of these services has changed",
    "generic mode": "the XDP program runs in generic mode, which is slower: see `text`",
    "host error": "a kernel or file operation failed, or another tool removed a BPF program: "
    "the agent continues and retries",
    "id not stored": "[host] id_file cannot be written, so this host's id may change at a restart",
    "id taken": "this host picks a new id, because another host already uses its id",
    "in libxdp's dispatcher": "the interface has several XDP programs; `programs` lists them in "
    "running order",
    "incompatible host": "another host cannot join, because its gossip version is incompatible",
    "interface": "an interface is up, down or gone",
    "joining": "the agent is joining the POP",
    "keys changed": "the agent uses the new keys: it encrypts with the first key, and decrypts "
    "with any",
    "leaving with sessions": "the agent is leaving the POP with open sessions; next time, drain "
    "the host first",
    "link resets": "this interface loses its link when the XDP program is attached or detached",
    "maps adopted": "the agent reuses the previous agent's session tables",
    "maps rebuilt": "the agent copies the sessions into new tables, because it cannot reuse the "
    "previous agent's tables",
    "member": "member state changed",
    "member forgotten": "a host that died or left is no longer listed",
    "member list": "a member's name cannot be resolved, or the members file cannot be read",
    "multicast missing": "multicast does not connect this host with some others, so they use "
    "unicast; `status` shows the cost",
    "multicast restored": "this host no longer needs unicast instead of multicast",
    "no AF_XDP": "AF_XDP cannot be used, so the XDP program forwards all strays itself: see `text`",
    "no control socket": "commands such as status and drain cannot reach the agent",
    "no counters": "the counters cannot be read from the agent",
    "no listener": "a service's listener is bound to another device, so its connections do not "
    "survive a change of next hops",
    "node label": "the label pyxdp-gossip/ready of a Kubernetes node is set or removed",
    "not ready": "this host is not ready to be announced",
    "not reloaded": "the new configuration was not applied",
    "only observing": "strays of some services are counted, but not forwarded",
    "packets lost": "an interface setting causes packet loss between the hosts",
    "path": "path MTU changed",
    "private mounts": "the BPF mount is private, so forwarding stops with the agent",
    "problem": "a problem was detected; docs/reference/monitoring.md explains its `code`",
    "problem over": "a problem is resolved",
    "program replaced": "the XDP program has replaced another agent's program",
    "queues": "RX queue count changed",
    "queues lent": "another program has taken or released the AF_XDP queues; while it holds them, "
    "the XDP program forwards all strays itself",
    "ready": "this host is ready to be announced",
    "request": "a user has sent a command or a signal that changes or stops the agent",
    "resets not counted": "the kernel does not let the agent count TCP resets",
    "routes not updated": "a drained agent could not raise the metric of its routes at its exit",
    "routes restored": "another program deleted routes from [announce] table, and the agent has "
    "restored them",
    "services added": "connections to these services are now protected",
    "services removed": "connections to these services are no longer protected",
    "started": "the agent's process has started",
    "still attached": "the agent has stopped, and its BPF programs keep forwarding until the next "
    "start or `pyxdp-gossip detach`",
    "synced": "the session table is complete",
    "synced partly": "the session table is incomplete: some hosts' sessions are late or do not fit",
    "sysctl": "a kernel setting may cause packet loss: `text` has the fix",
    "table grown": "a session table was enlarged",
    "tunnel differs": "another host has a different [dataplane] encapsulation",
    "tunnel port closed": "another host does not receive this host's tunnel packets",
    "withdrawn": "a VIP is no longer announced",
}
"""Maps each event name to its meaning, which is also the default `text` of its log line.

Scripts match the event names, so the names stay the same across releases. monitoring.md has
the same table.
"""


def with_text(event: str, values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns a log line's values. If they lack `text`, the event's meaning is added as `text`."""
    return {"text": EVENTS[event], **values} if event in EVENTS else values
