# SPDX-License-Identifier: BSD-2-Clause
"""Declares each problem that a host can report: its code, severity, text and remedy.

A health check selects a problem and supplies the values for the placeholders. `make docs` writes
the table of monitoring.md from `KINDS`. Scripts match the codes, so a released code never
changes. A problem is only a report: it does not affect readiness or routes.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, Self

from pyxdp_gossip.units import NS_PER_S

TRANSIENT_NS: Final = 60 * NS_PER_S
"""A transient problem stays listed for this long after it last occurred."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A description of what is wrong, and its remedy. `host` is None for a fault of this host."""

    text: str
    remedy: str
    host: int | None = None

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


Faults = dict[str, Fault]
"""Faults by problem code."""


class Severity(Enum):
    """How serious a problem is."""

    ERROR = "error"
    """The host's network or set-up keeps it from serving or protecting clients. `doctor` fails."""
    WARNING = "warning"
    """Some connections or hosts are affected. `doctor` fails only if its own checks do too."""


@dataclass(frozen=True, slots=True)
class ProblemKind:
    """One row of the table. `code`, `text` and `remedy` are templates for `str.format`.

    Attributes:
        code: may end in `{host}`, so that each of several hosts can have the problem.
        note: further help in Markdown, which only the manual shows.
    """

    code: str
    severity: Severity
    text: str
    remedy: str
    note: str = ""

    def describe(self, **values: object) -> Fault:
        """Returns the text and the remedy."""
        return Fault(self.text.format(**values), self.remedy.format(**values))

    def faults(self, **values: object) -> Faults:
        """Returns the result of a self-check that has found this problem on this host."""
        return {self.code.format(**values): self.describe(**values)}

    def faults_of(self, host: int, **values: object) -> Faults:
        """Returns the result of a self-check that has found this problem on another host."""
        return {self.code.format(host=host): replace(self.describe(host=host, **values), host=host)}

    def variant(self, text: str = "", remedy: str = "") -> Self:
        """Returns the same problem with the wording for a special case."""
        return replace(self, text=text or self.text, remedy=remedy or self.remedy)


KINDS: Final[list[ProblemKind]] = []
"""All problems, in the order of the manual."""


def kind_of(code: str) -> ProblemKind | None:
    """Returns the problem with this code, or None if only a later release has the code."""
    template = re.sub(r"_\d+$", "_{host}", code)
    return next((kind for kind in KINDS if kind.code in (code, template)), None)


def _declare(code: str, severity: Severity, text: str, remedy: str, note: str = "") -> ProblemKind:
    KINDS.append(kind := ProblemKind(code, severity, text, remedy, note))
    return kind


ERROR, WARNING = Severity.ERROR, Severity.WARNING

# ---- the POP keeps no connections ----

NO_SERVICES: Final = _declare(
    "no_services",
    ERROR,
    "no service is configured, so this host protects no connections",
    "add a [[service]] and run `pyxdp-gossip reload`; on Kubernetes, annotate a Service with "
    "pyxdp-gossip/keep=true",
)
UNOWNED_STRAYS: Final = _declare(
    "unowned_strays",
    WARNING,
    "{count} active connections were reset because no known host owns them: hosts missing "
    "from this POP serve the same VIP, or clients use connections closed long ago",
    "check that `pyxdp-gossip members` lists all other hosts; if multicast does not reach them, "
    "list one of them in [gossip] members",
    "Stays listed for a minute. It may be missed while another host's agent is down or behind.",
)
CLIENTS_UNSEEN: Final = _declare(
    "clients_unseen",
    WARNING,
    "client packets bypass the XDP program on {interfaces}, so connections break when next hops "
    "change",
    'set [host] interface = "{name}" if it also reaches the other hosts; otherwise {advice}',
    "See [several uplinks](hosts.md#several-uplinks). Also reported if the default route uses a "
    "further interface.",
)
CLIENTS_UNSEEN_AMONG_SEVERAL: Final = CLIENTS_UNSEEN.variant(remedy="{advice}")
CLIENTS_UNSEEN_BY_ROUTE: Final = CLIENTS_UNSEEN_AMONG_SEVERAL.variant(
    "the default route uses {names} without the XDP program, so connections that arrive there "
    "break when next hops change"
)
CLIENTS_UNSEEN_ON_UPLINK: Final = CLIENTS_UNSEEN.variant(
    remedy="set [host] interface to the interface that receives client packets; if it is already "
    'correct, the driver skips XDP, so set [dataplane] mode = "skb"'
)
CLIENTS_UNSEEN_ON_BRIDGE: Final = CLIENTS_UNSEEN.variant(
    remedy="if NAT rules serve the clients, set net.bridge.bridge-nf-call-iptables and -ip6tables "
    "to 0, and nf_call_iptables to 1 on the bridges that need it; otherwise set [host] interface "
    "to the interface that receives client packets"
)
CLIENTS_TRANSLATED_ON_BRIDGE: Final = CLIENTS_UNSEEN.variant(
    "a bridge translates clients to {services} before the XDP program sees them, so their "
    "connections are only observed",
    "set net.bridge.bridge-nf-call-iptables and -ip6tables to 0, and nf_call_iptables to 1 on the "
    "other bridges that need it",
)

# ---- membership ----

ALONE: Final = _declare(
    "alone",
    WARNING,
    "this host receives no gossip from any other host",
    "check the key file, and that the network allows {gossip_traffic}; if this is the only host, "
    "set [gossip] expect = 1",
)
HOST_DEAD: Final = _declare(
    "host_dead_{host}",
    WARNING,
    "host {host} at {address} is dead",
    "start it; if it was removed permanently, run `pyxdp-gossip forget {host}`",
)
AGENT_DOWN: Final = _declare(
    "agent_down_{host}",
    WARNING,
    "the agent of host {host} at {address} sends no gossip, but its XDP program still forwards",
    "start the agent; if it is running, check that the network allows {gossip_traffic}",
)
AGENT_DOWN_ABOUT_THIS_HOST: Final = AGENT_DOWN.variant(
    "host {peer} receives no gossip from this host, although this host's agent is running",
    "check the firewall and the network between this host and host {peer}",
)
UNHEARD: Final = _declare(
    "unheard",
    WARNING,
    "no gossip arrives from the {count} other hosts, although they answer probes",
    "start their agents; if they are running, check that the network allows {gossip_traffic}",
)
HOSTS_MISSING: Final = _declare(
    "hosts_missing",
    WARNING,
    "the POP has {count} of the {total} expected hosts",
    "start the missing hosts, or correct [gossip] expect and reload",
)
MEMBERS_INVALID: Final = _declare(
    "members_invalid",
    WARNING,
    "the members file is ignored, so new hosts in it are not contacted: {reason}",
    "correct the file; the agent reads it again without a reload",
    "The current members are kept. A missing file is only logged.",
)
WAY_TO: Final = _declare(
    "way_to_{host}",
    WARNING,
    "forwarded packets do not reach host {host}: {reason}",
    "allow {tunnel_traffic} between the hosts",
    "Meanwhile they take a detour, if a third host reaches both.",
)
WAY_TO_OTHER_ENCAPSULATION: Final = WAY_TO.variant(
    remedy="set the same [dataplane] encapsulation on all hosts"
)
WAY_TO_UNHEARD: Final = WAY_TO.variant(
    remedy="start its agent if that is down, because it must learn of each new host; otherwise "
    "allow {tunnel_traffic} between the hosts"
)
WAY_TO_OTHER_INTERFACE: Final = WAY_TO.variant(remedy="{advice}")
WAY_FROM: Final = _declare(
    "way_from_{host}",
    WARNING,
    "the packets that the {sender} of host {host} forwards are lost, although its probes arrive",
    "run `pyxdp-gossip doctor` on that host, and check that the network carries the tunnel; if its "
    'interface is a veth, try [dataplane] mode = "skb"; if it uses "zero-copy", try "auto"',
    "Each host asks the others in turn to forward a probe as they would a stray.",
)
SERVICE_MISSING: Final = _declare(
    "service_missing",
    WARNING,
    "this host does not serve {services}",
    "add the service and reload; if the hosts that serve it belong to another POP, give each POP "
    "its own [gossip] group",
    "Reported if at least half of the hosts (and at least two) serve it.",
)
FLOOD_GROUP_DIFFERS: Final = _declare(
    "flood_group_differs",
    WARNING,
    "packets sent to all hosts do not reach host {ids}, whose [gossip] flood_group is not {group}",
    "set the same flood_group on all hosts, and restart their agents",
)
CLOCK: Final = _declare(
    "clock",
    WARNING,
    "this host's clock is {offset} ms {ahead_or_behind}, compared with the other hosts",
    "run an NTP client",
    "Reported above 500 ms. With two hosts, both report it.",
)

# ---- keys ----

# A second POP that has the default group and its own key causes these refusals too. Sharing the key
# would merge the two POPs.
_OTHER_POP: Final = "if that host belongs to another POP, give each POP its own [gossip] group"
REFUSALS: Final = {
    code: _declare(code, WARNING, f"gossip from {{address}} is ignored: {cause}", remedy)
    for code, cause, remedy in (
        (
            "unknown_key",
            "it is encrypted with an unknown key",
            f"{_OTHER_POP}; otherwise give all hosts the same key file",
        ),
        (
            "bad_seal",
            "it cannot be decrypted with this host's key of the same id",
            f"{_OTHER_POP}; otherwise give all hosts the same key file and [gossip] cipher, "
            "restart the changed agents, and give each new key a new id",
        ),
        (
            "plain_refused",
            "it is not encrypted",
            f"{_OTHER_POP}; otherwise set [gossip] key_file on that host, or insecure = true on "
            "all hosts",
        ),
        (
            "sealed_refused",
            "it is encrypted, and this host has no key",
            f"{_OTHER_POP}; otherwise set [gossip] key_file on this host",
        ),
        (
            "wrong_site",
            "that host has a different [gossip] site",
            f"{_OTHER_POP}; otherwise set the same site on all hosts",
        ),
    )
}
"""The problems for rejected gossip, by `PeerError.reason`."""
KEYS_DIFFER: Final = _declare(
    "keys_differ",
    WARNING,
    "the key file differs from that of host {ids}",
    "copy the same key file to all hosts, and run `pyxdp-gossip reload` on each",
)
KEYS_MANY: Final = _declare(
    "keys_many",
    WARNING,
    "the key file has {count} keys, but forwarded packets are accepted only with the first two",
    "remove the old keys before you move another key to the first line",
)

# ---- interfaces and addresses ----

INTERFACE_DOWN: Final = _declare(
    "interface_down",
    WARNING,
    "the link is down on {interfaces}",
    "run {commands}, and check the cable or peer device",
    "Also reported for a deleted interface.",
)
INTERFACE_DELETED: Final = INTERFACE_DOWN.variant(
    "interface {interfaces} was deleted, or was recreated without an address",
    "recreate the interface with its address; the agent then uses it without a restart",
)
INTERFACE_WRONG: Final = _declare(
    "interface_wrong",
    ERROR,
    "the XDP program cannot be attached to {interface}, so this host resets strays",
    "run `pyxdp-gossip doctor` to find the cause; the agent retries automatically",
    "Also reported if the interface was renamed, or became a port of a bridge or bond.",
)
INTERFACE_RENAMED: Final = INTERFACE_WRONG.variant(
    "{interface} was renamed to {name}", "{advice} before the agent's next start"
)
INTERFACE_IS_PORT: Final = INTERFACE_WRONG.variant("{reason}", "{advice}, and restart the agent")
ADDRESS_GONE: Final = _declare(
    "address_gone",
    ERROR,
    "no interface has the address {address}, so the other hosts cannot reach this host",
    "run `ip addr add {address}/LENGTH dev {interface}`, or change [host] address",
    "If `[host] address` is unset and the interface's address changes, the agent exits after 5 s.",
)
ADDRESS_DUPLICATE: Final = _declare(
    "address_duplicate",
    ERROR,
    "the kernel has disabled {addresses}, because duplicate address detection found another host "
    "with the same address",
    "add VIPs to lo, or add them with `nodad`",
)
VIP_GONE: Final = _declare(
    "vip_gone",
    ERROR,
    "the VIP {address} was removed from this host, so other hosts reset this host's clients",
    "keep the VIP local with a permanent route: `ip route add local VIP dev lo metric 2048`",
    "See [bgp.md](../guide/bgp.md#if-you-announce-the-address-itself). With `[announce]`, also "
    "reported "
    "for a VIP that this host [never had](../internals/serving.md#when-a-host-lacks-a-vip).",
)
VIP_MISSING: Final = VIP_GONE.variant(
    "this host cannot receive the packets for {vips}: it has no such address, local route or NAT "
    "rule",
    "run `ip addr add VIP dev lo`, and add the VIP to the host's network configuration",
)

# ---- the proxy and the announcements ----

NO_LISTENER: Final = _declare(
    "no_listener",
    WARNING,
    "no program listens on {services}, so this host cannot serve those clients",
    "start the proxy, or remove the service and reload",
    "A failing check of `[announce]` is reported as `proxy_down` instead. If a NAT rule may "
    "concern the service, reported only after a client is refused or a listener has closed. Not "
    'reported for a port with `check = "none"` beside a working proxy.',
)
PROXY_DOWN: Final = _declare(
    "proxy_down",
    WARNING,
    "the health check of {services} fails: {reason}",
    "check the proxy and its log; if the proxy works, correct the service's `check` setting, or "
    "let the firewall accept `lo`",
    "See [checks](../guide/bgp.md#checks). With `hand_off` but no `[announce]`, reported only if "
    "clients "
    "arrived within a minute or no peer offers the service.",
)
PROXY_DOWN_WITHDRAWN: Final = PROXY_DOWN.variant(
    "this host has withdrawn {vips}, because a health check fails: {reason}",
    "check the proxy and its log; if the proxy works, correct [announce] check, or let the "
    "firewall accept `lo`",
)
PROXY_DOWN_LAST_RESORT: Final = PROXY_DOWN_WITHDRAWN.variant(
    "this host still announces {vips} as the router's last choice, although a health check fails: "
    "{reason}"
)
NO_READY_HOST: Final = _declare(
    "no_ready_host",
    WARNING,
    "no host of the POP is ready; this one waits for {reason}",
    "run `pyxdp-gossip undrain` on a drained host whose proxy runs, or repair a host's proxy",
)
NOT_ANNOUNCED: Final = _declare(
    "not_announced",
    WARNING,
    "a VIP cannot be announced: {reason}",
    "remove other programs' routes from the table, or set [announce] table to an unused table",
)
ROUTE_DELETED: Final = _declare(
    "route_deleted",
    WARNING,
    "another program deleted the route of {vips} from table {table}, and the agent restored it",
    "stop that program from deleting routes; for systemd-networkd, set ManageForeignRoutes=no in "
    "networkd.conf",
    "The VIP may have been withdrawn for a moment. Listed for a minute.",
)
READY_FILE: Final = _declare(
    "ready_file",
    WARNING,
    "--ready-file {path} cannot be written, so this host does not appear ready: {reason}",
    "make the directory writable, free some space, or choose another path",
    "Also reported if the file cannot be removed.",
)
READY_FILE_STAYS: Final = READY_FILE.variant(
    "--ready-file {path} cannot be removed, so this host may still be announced: {reason}",
    "remove the file or withdraw the route manually",
)
DRAIN_FILE_CHECK: Final = "drain file"
"""Names the warning of `status` that the start or end of a drain is not stored."""
TAKER_FAILING: Final = _declare(
    "taker_failing",
    WARNING,
    "connections to {services} failed after they were handed off to {hosts}",
    "check that host's firewall, and its route to the clients; banned or forged clients also cause "
    "this, if no others arrive",
    "That host is no longer a preferred [taker](../guide/hand-off.md).",
)
HAND_OFF_UNCHECKED: Final = _declare(
    "hand_off_unchecked",
    WARNING,
    "this host is draining but keeps new connections to {services}, because no host takes those of "
    "a service behind NAT without a health check",
    "give the service a `check` on all hosts, or withdraw this host's route",
)

# ---- forwarding ----

TOO_BIG: Final = _declare(
    "too_big",
    WARNING,
    "connections stall: their packets are too big for the tunnel and could not be cut, and the "
    "clients do not receive the ICMP errors",
    "set the MTU to {size} or more on all hosts and switches",
    "See [MTU](hosts.md#mtu).",
)
MERGED_LOST: Final = _declare(
    "merged_lost",
    WARNING,
    "uploads are slow and datagrams are lost after next hops change, because packets that were "
    "merged before generic XDP cannot be forwarded",
    "run `{commands}`",
    "Stays listed for a minute. See [the causes](hosts.md#merged-packets).",
)
MERGED_LOST_BEHIND_FILTER: Final = MERGED_LOST.variant(
    remedy="{remedy}; until then, run `{commands}`"
)
FILTER_MISSED: Final = _declare(
    "filter_missed",
    WARNING,
    "forwarded packets do not reach the agent's tc ingress filter, so full-size packets get an "
    "ICMP error instead of being split, and on a bridge or veth some strays may be dropped",
    "find the XDP or tc program that takes them, with `bpftool net show`",
    "Stays listed for a minute. See [other tc filters](hosts.md#other-tc-filters).",
)
FILTER_MISSED_BEHIND_FILTER: Final = FILTER_MISSED.variant(remedy="{remedy}")
STARVED: Final = _declare(
    "starved",
    WARNING,
    "the node detects failed hosts late, because other threads of its program hold the GIL",
    "start the agent with `pyxdp-gossip run`, and use `RemoteNode` instead of `Node`",
    "Stays listed for a minute.",
)
ANSWERS_LOST: Final = _declare(
    "answers_lost",
    WARNING,
    "connections stall after next hops change, because this host's replies to forwarded packets "
    "are lost",
    "exclude the services' ports from connection tracking in any firewall in front of this host, "
    'or set [dataplane] forward = "observe" on all hosts',
)
ANSWERS_UNSEEN: Final = _declare(
    "answers_unseen",
    WARNING,
    "UDP sessions of {services} are not protected: their server does not reply, or its replies "
    "leave through no configured interface",
    "route the replies through a configured interface, or add theirs to [host] interfaces; if the "
    'service never replies, set `sessions = "none"`',
    "Before Linux 6.6, [another tc filter](hosts.md#other-tc-filters) may hide the replies from "
    "the agent's egress program. The message then names that filter.",
)
ANSWERS_UNSEEN_BEHIND_FILTER: Final = ANSWERS_UNSEEN.variant(remedy="{remedy}")
TABLE_FULL: Final = {
    family: _declare(
        f"table_full_{family}",
        WARNING,
        f"the IPv{family} session table is {{percent}} % full",
        f"raise [table] sessions_v{family}",
    )
    for family in (4, 6)
}
OVER_BUDGET: Final = _declare(
    "over_budget",
    WARNING,
    "{count} packets of unknown sessions were dropped in 5 s, because searches for owners are "
    "rate-limited",
    "unless this is an attack, raise [dataplane] flood_rate_pps and flood_new_rate_pps",
)
NO_HEADROOM: Final = _declare(
    "no_headroom",
    WARNING,
    "strays on {interface} are dropped, because its driver leaves no headroom for tunnel headers",
    'set [dataplane] mode = "skb"',
)
NO_AF_XDP: Final = _declare(
    "no_af_xdp",
    WARNING,
    "AF_XDP is not in use, so this host fragments only UDP strays: {reason}",
    "{remedy}",
    "The XDP program still forwards. With a bond or accelerated `hv_netvsc`, reported only if "
    "multicast is unavailable. See [zero-copy mode](hosts.md#zero-copy-mode).",
)
NO_AF_XDP_WITHOUT_MULTICAST: Final = NO_AF_XDP.variant(
    "this host fragments only UDP, and needs another host's help to send a packet to all "
    "hosts, because AF_XDP is not in use: {reason}"
)
CONNTRACK_UNAVAILABLE: Final = _declare(
    "conntrack_unavailable",
    WARNING,
    "{services} is behind NAT, and its strays are not forwarded: {reason}",
    "{remedy}",
    "[CAP_SYS_ADMIN](../../SECURITY.md#capabilities), `nf_conntrack` or its BTF was missing at the "
    "agent's start.",
)
MODULE_MISSING: Final = _declare(
    "module_missing",
    WARNING,
    "strays of {services} are not forwarded: the kernel cannot load the modules for a tc filter",
    "run `modprobe -a {modules}`, and restart the agent",
    "A veth and `mss` also need these [modules](hosts.md#kernel-modules).",
)
MODULE_MISSING_FOR_TCP: Final = MODULE_MISSING.variant(
    "[dataplane] mss has no effect, and a veth receives no floods, because the kernel cannot load "
    "the modules for a tc filter"
)
NO_DESCRIPTORS: Final = _declare(
    "no_descriptors",
    WARNING,
    "the agent cannot open more files or sockets: {reason}",
    "raise LimitNOFILE= in its systemd unit, and restart the agent",
)
CONNTRACK_FULL: Final = _declare(
    "conntrack_full",
    WARNING,
    "the conntrack table is {percent} % full; a full table drops new clients, health checks, "
    "gossip and probes",
    "raise net.netfilter.nf_conntrack_max, and exempt the gossip and tunnel ports with `notrack`",
)

# ---- Kubernetes ----

SERVICE_SKIPPED: Final = _declare(
    "service_skipped",
    WARNING,
    "the Service {name} is not protected: {reason}",
    "change the Service, or remove its annotation",
    "Reported only in the node's [Lease](../guide/kubernetes.md).",
)
UNKNOWN_DATA_PLANE: Final = _declare(
    "unknown_data_plane",
    WARNING,
    "no kube-proxy rules were found on this node, so connections may still break",
    "run kube-proxy in iptables or nftables mode",
    "Reported only in the node's Lease.",
)
