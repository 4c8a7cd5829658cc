# SPDX-License-Identifier: BSD-2-Clause
"""Implements the health checks that are pure functions of a `HostView`."""

from __future__ import annotations

from collections import Counter
from typing import Final

from pyxdp_gossip.agent.health.monitor import HealthCheck, HostView
from pyxdp_gossip.dataplane.checks.faults import Faults
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.sealing import fingerprint
from pyxdp_gossip.gossip.state.member import AGENT_RUNNING

CLOCK_SKEW_MAX_MS: Final = 500
"""The largest clock difference between hosts that is not reported as a problem.

Each claim of a session has a timestamp from its host's clock, and the later of two claims wins.
If the clocks differ by more than the time between two claims, the earlier claim can win.
"""
# A session table is reported as full once this share of it is in use, in thousandths.
TABLE_FULL: Final = 900
TUNNEL_KEYS: Final = 2
"""The number of keys, from the start of the key file, whose tunnel cookies are accepted.

The XDP program accepts two keys, because a key rotation needs both the old and the new key.
"""

REFUSALS: Final = {
    "unknown_key": (
        "encrypts with a key that this host does not have",
        "give all hosts the same key file",
    ),
    "bad_seal": (
        "has another secret under the same key id, or another cipher",
        "give all hosts the same key file and [gossip] cipher, and each new key an id of its own",
    ),
    "plain_refused": (
        "does not encrypt its gossip",
        "set its key_file, or insecure = true on all hosts",
    ),
    "sealed_refused": ("encrypts its gossip, and this host does not", "set key_file on this host"),
    "wrong_site": ("has another [gossip] site", "give each POP of a network its own group"),
}
"""Maps each `PeerError.reason` to what the other host does wrong, and to the remedy."""


def _gossip_path(view: HostView) -> str:
    gossip, interface = view.config.gossip, view.config.host.interface
    where = f" and multicast on {interface}" if gossip.group else " between the hosts"
    return f"UDP {gossip.port}{where}"


def _undrained(view: HostView, state: MemberState) -> list[MemberView]:
    return [one for one in view.members if one.state is state and not one.was_draining]


def silent_agents(view: HostView) -> Faults:
    """Finds the hosts that answer probes but send no gossip, unless they were drained."""
    path = _gossip_path(view)
    silent = _undrained(view, MemberState.SILENT)
    if len(silent) > 1 and not any(one.state in AGENT_RUNNING for one in view.members):
        text = f"no gossip arrives from the {len(silent)} other hosts, though they answer probes"
        return {"unheard": (text, f"check {path}")}
    found: Faults = {}
    for one in silent:
        text = (
            f"the agent of host {one.host} at {one.address} sends no gossip; its programs still run"
        )
        remedy = f"start the agent; if it runs, check {path}"
        found[f"agent_down_{one.host}"] = (text, remedy, one.host)
    return found


def dead_hosts(view: HostView) -> Faults:
    """Reports the hosts that died without a drain.

    Nothing is reported while at least as many hosts are active as `[gossip] expect` specifies.
    """
    found: Faults = {}
    if view.config.gossip.expect is None or 1 + len(view.active) < view.config.gossip.expect:
        for one in _undrained(view, MemberState.DEAD):
            text = f"host {one.host} at {one.address} is dead"
            remedy = f"start it; if it is gone for good, run `pyxdp-gossip forget {one.host}`"
            found[f"host_dead_{one.host}"] = (text, remedy, one.host)
    return found


def missing_hosts(view: HostView) -> Faults:
    """Checks that this host is not alone, and that the POP has the expected number of hosts."""
    expect, hosts = view.config.gossip.expect, 1 + len(view.active)
    if view.synced_at is not None and hosts == 1 and expect != 1:
        path = _gossip_path(view)
        remedy = f"check the key, {path}; if this is the only host, set [gossip] expect = 1"
        return {"alone": ("this host receives no gossip from another host", remedy)}
    if expect and hosts < expect:
        text = f"the POP has {hosts} of the {expect} expected hosts"
        remedy = "start the others, or set [gossip] expect to the number of hosts and reload"
        return {"hosts_missing": (text, remedy)}
    return {}


def clock_skew(view: HostView) -> Faults:
    """Reports this host's clock as wrong, unless most hosts' clocks agree with it."""
    ahead_ms = [one.clock_ms for one in view.active if one.report]
    skewed = [one for one in ahead_ms if abs(one) > CLOCK_SKEW_MAX_MS]
    if not skewed or 2 * len(skewed) < 1 + len(ahead_ms):
        return {}
    smallest = min(skewed, key=abs)
    whose = "most other hosts'" if len(ahead_ms) > 1 else "the other host's"
    text = f"the clock is {abs(smallest)} ms {'behind' if smallest > 0 else 'ahead of'} {whose}"
    return {"clock": (text, "run an NTP client")}


def too_many_keys(view: HostView) -> Faults:
    """Checks that the key file has at most two keys.

    A third key still decrypts gossip, but strays that are sent with that key are dropped. The
    gossip would look healthy, so only this check reveals the loss.
    """
    if len(view.keys) <= TUNNEL_KEYS:
        return {}
    text = (
        f"the key file has {len(view.keys)} keys, but strays are accepted with the first two only"
    )
    remedy = "leave out the old ones before another key moves to the first line"
    return {"keys_many": (text, remedy)}


def other_keys(view: HostView) -> Faults:
    """Finds the hosts whose keys differ from this host's keys, in content or in order."""
    own = fingerprint(view.keys)
    hosts = [str(one.host) for one in view.active if one.report and one.report.keys not in (0, own)]
    if not hosts:
        return {}
    remedy = "copy one key file to all hosts, and run `pyxdp-gossip reload` on each"
    return {"keys_differ": (f"the key file differs from that of host {', '.join(hosts)}", remedy)}


def full_tables(view: HostView) -> Faults:
    """Checks that the session tables have space left."""
    found: Faults = {}
    for family, used in zip((4, 6), view.table_use, strict=True):
        if used >= TABLE_FULL:
            text = f"the session table for IPv{family} is {used / 10:.0f} % full"
            found[f"table_full_{family}"] = (text, f"raise [table] sessions_v{family}")
    return found


def dropped_strays(view: HostView) -> Faults:
    """Finds the drops that the data path has counted since the last report."""
    found: Faults = {}
    if view.load.rate_limited:
        text = f"{view.load.rate_limited} packets without a known owner were dropped in 5 s"
        remedy = "raise the limit, [dataplane] flood_rate_pps, unless it is an attack"
        found["over_budget"] = (text, remedy)
    if view.load.increases.get("no_headroom"):
        interface = view.config.host.interface
        text = f"strays on {interface} are lost: its driver leaves no room for outer headers"
        found["no_headroom"] = (text, 'set [dataplane] mode = "skb"')
    return found


def other_flood_groups(view: HostView) -> Faults:
    """Finds the hosts whose flood group differs from this host's, so that they miss its floods."""
    own = str(view.config.gossip.flood_group or "")
    hosts = [
        str(one.host)
        for one in view.active
        if one.report and one.report.flood_group not in ("", own)
    ]
    if not own or not hosts:
        return {}
    text = (
        f"packets without a known owner do not reach host {', '.join(hosts)}: "
        f"[gossip] flood_group is {own} on this host, and another address there"
    )
    remedy = "set the same flood_group on all hosts, and restart their agents"
    return {"flood_group_differs": (text, remedy)}


def missing_services(view: HostView) -> Faults:
    """Finds the services that at least half of the hosts have, but this host does not.

    A service that only one host has is not reported as missing.
    """
    active, own = view.active, frozenset(view.services)
    hosts = Counter(service for one in active for service in set(one.services) - own)
    missing = [
        f"{service} ({count} of {len(active) + 1} hosts serve it)"
        for service, count in hosts.most_common()
        if count >= max(2, (len(active) + 2) // 2)
    ]
    if not missing:
        return {}
    remedy = (
        "add it to the configuration, and run `pyxdp-gossip reload`; "
        "if they are another POP's, give each POP its own [gossip] group"
    )
    return {"service_missing": (f"this host does not serve {abbreviate_list(missing)}", remedy)}


CHECKS: Final[tuple[HealthCheck, ...]] = (
    silent_agents,
    dead_hosts,
    missing_hosts,
    clock_skew,
    too_many_keys,
    other_keys,
    full_tables,
    dropped_strays,
    other_flood_groups,
    missing_services,
)
