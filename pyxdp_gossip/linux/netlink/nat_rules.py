# SPDX-License-Identifier: BSD-2-Clause
"""Detects DNAT rules for incoming traffic, such as the rule for a container's published port.

Such rules are in a chain of the type "nat" at the prerouting hook, called a DNAT chain here. The
kernel cannot filter a dump of chains by type, and counts from the first chain again for each
datagram (nf_tables_dump_chains() in net/netfilter/nf_tables_api.c). kube-proxy has a chain for each
endpoint, and changes them every few seconds. So a caller reads at most CHAINS_MAX chains, and only
after a change. In a larger ruleset, it looks up the known DNAT chains by name. If there is none,
another thread searches the rest, and the last result stays until that search ends.

`dnat_scope` also reads the rules, to find the services that they cannot concern.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from pyxdp_gossip.errors import SHORTAGES, HostError
from pyxdp_gossip.linux.cpu_budget import CpuBudget
from pyxdp_gossip.linux.netlink.conntrack import COUNT_PATH, FAMILY, HEADERS, NETLINK_NETFILTER
from pyxdp_gossip.linux.netlink.dnat_match import DnatMatch, matching, may_translate, parse_rule
from pyxdp_gossip.linux.netlink.messages import (
    build_request,
    nested,
    pack_attributes,
    string,
    text,
    values_of,
)
from pyxdp_gossip.linux.netlink.sock_diag import netns_cookie
from pyxdp_gossip.linux.netlink.socket import (
    HEADER,
    NLM_F_DUMP,
    InterruptedDumpError,
    NetlinkError,
    NetlinkSocket,
    NoFamilyError,
    host_error,
    query,
    query_all,
)
from pyxdp_gossip.session import Service

GETTABLE: Final = 10 << 8 | 1  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETTABLE
GETCHAIN: Final = 10 << 8 | 4  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETCHAIN
GETRULE: Final = 10 << 8 | 7  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETRULE
GETGEN: Final = 10 << 8 | 16  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETGEN
# linux/netfilter/nf_tables.h
GEN_ID, TABLE_NAME = 1, 1
CHAIN_TABLE, CHAIN_NAME, CHAIN_HOOK, CHAIN_USE, CHAIN_TYPE = 1, 3, 4, 6, 7
RULE_TABLE, RULE_CHAIN, RULE_EXPRESSIONS = 1, 2, 4
HOOK_NUMBER: Final = 1
PREROUTING: Final = bytes(4)  # NF_INET_PRE_ROUTING, in network order
IP_FAMILIES: Final = (2, 10)  # NFPROTO_IPV4 and NFPROTO_IPV6
LEGACY_TABLES: Final = ("ip_tables_names", "ip6_tables_names")

ALL_CHAINS: Final = build_request(GETCHAIN, NLM_F_DUMP, FAMILY.pack(0))
NAT_TYPE: Final = pack_attributes({CHAIN_TYPE: text("nat")})
CHAINS_MAX: Final = 1024  # Reading and parsing this many chains takes about 10 ms.
# At most this many rules are read from the tables that have a DNAT chain, and this many are parsed.
RULES_MAX, PARSED_MAX = 2048, 256
SEARCH_SHARE: Final = 1 / 51  # Searches take at most this share of a CPU.

Chain = tuple[int, bytes, bytes]
"""A chain's family, and the NUL-terminated names of its table and of itself."""
RuleCounts = frozenset[tuple[bytes, bytes, bytes]]
"""The table, name and use count of each chain that a DNAT chain may reach."""
IPTABLES_CHAINS: Final = [(family, text("nat"), text("PREROUTING")) for family in IP_FAMILIES]


@dataclass(frozen=True, slots=True)
class DnatScope:
    """The destinations that this host's rules may translate.

    Attributes:
        matches: The conditions of each rule that translates a destination.
        context: Changes with the other rules, such as jumps, that may decide whether those apply.
    """

    matches: tuple[DnatMatch, ...] = ()
    context: object = None

    @classmethod
    def unknown(cls, summary: frozenset[object]) -> DnatScope:
        """Returns the scope of rules that were not read, and so may concern any service."""
        return cls((DnatMatch(),), summary) if summary else cls()

    @property
    def is_unknown(self) -> bool:
        """Whether there are rules that were not read."""
        return isinstance(self.context, frozenset)

    def concerning(self, service: Service) -> DnatScope | None:
        """Returns the part that may translate a service's connections, or None."""
        matches = matching(self.matches, service)
        return DnatScope(tuple(matches), self.context) if matches else None


class Ruleset:
    """Follows the DNAT chains of the calling thread's network namespace.

    Only the constructor waits for a search. Threads need no lock to share an instance: at worst,
    two of them do the same work.
    """

    def __init__(self) -> None:
        # The generation at the last read, the summary unless the ruleset was too large, and the
        # DNAT chains among those that were read.
        self._head: tuple[bytes, RuleCounts | None, list[Chain]] = b"", frozenset(), []
        self._found: list[Chain] = []  # This is the result of the last search.
        self._scope = b"", DnatScope()  # The scope was read in this generation.
        self._has_dnat = False
        self._searched = b""  # The last search began in this generation.
        self._budget = CpuBudget(SEARCH_SHARE)
        self._thread: threading.Thread | None = None
        self.summary(may_wait=True)

    def summary(self, *, may_wait: bool = False) -> frozenset[object]:
        """Returns the nftables part of `dnat_rules`."""
        if (generation := _generation()) != self._head[0]:
            with suppress(NoFamilyError, NetlinkError):  # The next call tries again.
                self._read_head(generation)
        _, summary, first = self._head
        if summary is not None:
            self._has_dnat = bool(summary)
            return summary
        if any(
            _is_dnat_chain(_look_up(*chain)) for chain in (*first, *self._found, *IPTABLES_CHAINS)
        ):
            self._has_dnat = True
            return frozenset([generation])
        if may_wait:
            self._search(generation)
        elif generation != self._searched:
            self._start_search(generation)
        return frozenset([generation] if self._has_dnat else ())

    def scope(self) -> DnatScope:
        """Returns the result of `dnat_scope` for a host without legacy tables."""
        summary = self.summary()
        generation, counts, chains = self._head
        if not counts:
            return DnatScope.unknown(summary)
        if generation != self._scope[0]:
            # kube-proxy removes a Service's rules with its last pod, but no listener replaces them.
            scope = None if may_have_kube_proxy() else _read_scope(chains, counts)
            self._scope = generation, scope or DnatScope.unknown(counts)
        return self._scope[1]

    def _read_head(self, generation: bytes) -> None:
        chains = query_all(ALL_CHAINS, NETLINK_NETFILTER, CHAINS_MAX + 1) if generation else []
        first = list(_dnat_chains(chains))
        summary = None if len(chains) > CHAINS_MAX else _rule_counts(chains, first)
        self._head = generation, summary, first

    def _start_search(self, generation: bytes) -> None:
        is_running = self._thread and self._thread.is_alive()
        if is_running or not self._budget.allows(time.monotonic_ns()):
            return
        self._thread = threading.Thread(
            target=self._search, args=(generation,), name="xg-chains", daemon=True
        )
        with suppress(RuntimeError):  # The process is out of threads, and the next call retries.
            self._thread.start()

    def _search(self, generation: bytes) -> None:
        # After an error, the next search tries again.
        with self._budget.spend(time.monotonic_ns()), suppress(HostError, OSError):
            self._found = _first_dnat_chain()
            self._has_dnat, self._searched = bool(self._found), generation


_rulesets: dict[int, Ruleset] = {}  # The key is the network namespace's cookie.


def has_dnat_rules() -> bool:
    """Returns whether a rule may translate the destination address of incoming packets.

    Returns False if this process may not read the rules.
    """
    return bool(dnat_rules())


def dnat_rules() -> frozenset[object]:
    """Returns a summary of such rules, which is empty if there are none.

    It has the number of rules in each chain that a DNAT chain may reach, so a set's element or a
    filter's rule does not change it. With more than CHAINS_MAX chains, every change does.

    The first call in a network namespace may read all chains. Later calls take a bounded time.
    """
    summary = _ruleset().summary()
    has_legacy_table = Path(COUNT_PATH).exists() and _has_legacy_table()
    return summary.union(LEGACY_TABLES) if has_legacy_table else summary


def dnat_scope() -> DnatScope:
    """Returns the destinations that such rules may translate. They are read only after a change.

    The rules of iptables-legacy, of kube-proxy and of a large ruleset may translate any.

    Raises:
        HostError: The rules cannot be read at the moment.
    """
    try:
        if Path(COUNT_PATH).exists() and _has_legacy_table():
            return DnatScope.unknown(dnat_rules())
        return _ruleset().scope()
    except OSError as error:
        raise host_error(error, "read the NAT rules") from error


def _read_scope(dnat_chains: list[Chain], counts: RuleCounts) -> DnatScope | None:
    """Reads the tables of these chains. Returns None if they have too many rules."""
    if (found := _read_rules(dnat_chains)) is None:
        return None
    reachable = {(table, name) for table, name, _ in counts}
    rules = [(chain[0], expressions) for chain, expressions in found if chain[1:] in reachable]
    candidates = [rule for rule in rules if may_translate(rule[1])]
    if len(candidates) > PARSED_MAX:
        return None
    matches = tuple(match for rule in candidates if (match := parse_rule(*rule)))
    return DnatScope(matches, len(rules) - len(matches))


def dnat_tables() -> tuple[list[Chain], list[tuple[Chain, bytes]]]:
    """Returns the DNAT chains, and their tables' rules in order, or nothing of a large ruleset."""
    chains = query_all(ALL_CHAINS, NETLINK_NETFILTER, CHAINS_MAX + 1) if _generation() else []
    bases = list(_dnat_chains(chains)) if len(chains) <= CHAINS_MAX else []
    return bases, _read_rules(bases) or []


def _read_rules(dnat_chains: list[Chain]) -> list[tuple[Chain, bytes]] | None:
    """Returns the chain and expressions of each rule of their tables, or None for too many."""
    rules, budget = [], RULES_MAX
    for family, table in sorted({chain[:2] for chain in dnat_chains}):
        request = build_request(GETRULE, NLM_F_DUMP, FAMILY.pack(family), {RULE_TABLE: table})
        messages = query_all(request, NETLINK_NETFILTER, budget + 1)
        if (budget := budget - len(messages)) < 0:
            return None
        for values in (values_of(message, HEADERS) for message in messages):
            rules.append(((family, table, values[RULE_CHAIN]), values.get(RULE_EXPRESSIONS, b"")))
    return rules


def _ruleset() -> Ruleset:
    try:
        cookie = netns_cookie()
    except (HostError, OSError):  # `doctor` also runs on kernels without these cookies.
        return Ruleset()
    if cookie not in _rulesets:
        _rulesets[cookie] = Ruleset()
    return _rulesets[cookie]


def bridges_translate() -> bool:
    """Returns whether br_netfilter applies DNAT rules before a bridge's XDP program runs.

    Raises:
        HostError: The settings cannot be read.
    """
    switches = Path("/proc/sys/net/bridge").glob("bridge-nf-call-ip*tables")
    try:
        return any(switch.read_text().strip() == "1" for switch in switches) and has_dnat_rules()
    except OSError as error:
        raise host_error(error, "read the settings of br_netfilter") from error


def may_have_kube_proxy() -> bool:
    """Returns whether kube-proxy has rules here. Those of iptables-legacy are assumed to be its."""
    if not Path(COUNT_PATH).exists():
        return False
    return _has_legacy_table() or any(
        _get(GETTABLE, family, {TABLE_NAME: text("kube-proxy")})
        or _look_up(family, text("nat"), text("KUBE-SERVICES"))
        for family in IP_FAMILIES
    )


def ruleset_version() -> object:
    """Returns a value that changes with each change of the nftables ruleset.

    For iptables-legacy, it changes only when the nat table is first used.
    """
    return (_generation(), _has_legacy_table()) if Path(COUNT_PATH).exists() else None


def _generation() -> bytes:
    """Returns the ruleset's generation, or b"" if there is no ruleset to read."""
    # NAT needs conntrack. Without this test, the query would make the kernel load nf_tables.
    return _get(GETGEN, 0, {}).get(GEN_ID, b"") if Path(COUNT_PATH).exists() else b""


def _has_legacy_table() -> bool:
    """Returns whether iptables-legacy has a nat table. An nftables dump omits legacy tables."""
    for name in LEGACY_TABLES:
        try:
            if "nat" in Path("/proc/thread-self/net", name).read_text().split():
                return True
        except OSError as error:  # The module may not be loaded, and only root may read the file.
            _raise_if_shortage(error)
    return False


def _raise_if_shortage(error: OSError) -> None:
    if error.errno in (*SHORTAGES, errno.EAGAIN):  # These show nothing about the ruleset.
        raise host_error(error, "read the NAT rules") from error


def _get(kind: int, family: int, names: dict[int, bytes]) -> dict[int, bytes]:
    """Returns an object's attributes, or {} if it is missing or this process may not read it."""
    try:
        reply = query(build_request(kind, 0, FAMILY.pack(family), names), NETLINK_NETFILTER)
    except NoFamilyError:
        return {}
    except OSError as error:
        _raise_if_shortage(error)
        return {}
    return values_of(reply, HEADERS)


def _look_up(family: int, table: bytes, name: bytes) -> dict[int, bytes]:
    return _get(GETCHAIN, family, {CHAIN_TABLE: table, CHAIN_NAME: name})


def _first_dnat_chain() -> list[Chain]:
    """Returns a list with the first DNAT chain, or an empty list."""
    # A change may make the dump skip a chain, but it also causes another search.
    with NetlinkSocket(NETLINK_NETFILTER) as netlink, suppress(InterruptedDumpError):
        return list(islice(_dnat_chains(message for _, message in netlink.dump(ALL_CHAINS)), 1))
    return []


def _dnat_chains(messages: Iterable[memoryview]) -> Iterator[Chain]:
    for message in messages:
        # Searching the bytes first is several times faster than parsing every chain.
        if NAT_TYPE in bytes(message) and _is_dnat_chain(values := values_of(message, HEADERS)):
            yield message[HEADER.size], values[CHAIN_TABLE], values[CHAIN_NAME]


def _rule_counts(messages: list[memoryview], dnat_chains: list[Chain]) -> RuleCounts:
    tables = {table for _, table, _ in dnat_chains}
    chains = (values_of(message, HEADERS) for message in messages if tables)
    return frozenset(
        (chain[CHAIN_TABLE], chain[CHAIN_NAME], chain[CHAIN_USE])
        for chain in chains
        if chain[CHAIN_TABLE] in tables and (CHAIN_HOOK not in chain or _is_dnat_chain(chain))
    )


def _is_dnat_chain(values: dict[int, bytes]) -> bool:
    hook = nested(values.get(CHAIN_HOOK)).get(HOOK_NUMBER)
    has_rules = any(values.get(CHAIN_USE, b""))
    return string(values.get(CHAIN_TYPE)) == "nat" and hook == PREROUTING and has_rules
