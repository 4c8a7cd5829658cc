# SPDX-License-Identifier: BSD-2-Clause
"""Detects DNAT rules for incoming traffic, such as the rule for a container's published port."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from pyxdp_gossip.netlink.conntrack import COUNT_PATH, FAMILY, HEADERS, NETLINK_NETFILTER
from pyxdp_gossip.netlink.messages import build_request, nested, string, values_of
from pyxdp_gossip.netlink.socket import (
    NLM_F_DUMP,
    NetlinkError,
    NoFamilyError,
    host_error,
    query,
    query_all,
)

GETCHAIN: Final = 10 << 8 | 4  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETCHAIN
GETGEN: Final = 10 << 8 | 16  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETGEN
# linux/netfilter/nf_tables.h
GEN_ID: Final = 1
CHAIN_TABLE, CHAIN_NAME, CHAIN_HOOK, CHAIN_USE, CHAIN_TYPE = 1, 3, 4, 6, 7
HOOK_NUMBER: Final = 1
PREROUTING: Final = bytes(4)  # NF_INET_PRE_ROUTING, in network order
LEGACY_TABLES: Final = ("ip_tables_names", "ip6_tables_names")


def has_dnat_rules() -> bool:
    """Returns whether a rule may translate the destination address of incoming packets.

    The affected services are not identified, because iptables and nftables rules have too many
    forms. Returns False if this process may not read the rules.
    """
    return bool(dnat_rules())


def dnat_rules() -> frozenset[object]:
    """Returns a summary of such rules, which a set's element or a filter's rule does not change.

    It has the number of rules in each chain that a NAT chain for incoming packets may reach.
    """
    # NAT needs conntrack. Without this test, the query would make the kernel load nf_tables.
    if not Path(COUNT_PATH).exists():
        return frozenset()
    chains = [values_of(one, HEADERS) for one in _chains()]
    tables = {one[CHAIN_TABLE] for one in chains if _is_dnat_chain(one)}
    return frozenset(
        (one[CHAIN_TABLE], one[CHAIN_NAME], one[CHAIN_USE])
        for one in chains
        if one[CHAIN_TABLE] in tables and (CHAIN_HOOK not in one or _is_dnat_chain(one))
    ).union(LEGACY_TABLES if _has_legacy_table() else ())


def bridges_translate() -> bool:
    """Returns whether br_netfilter applies DNAT rules before a bridge's XDP program runs.

    Raises:
        HostError: The settings cannot be read.
    """
    switches = Path("/proc/sys/net/bridge").glob("bridge-nf-call-ip*tables")
    try:
        return any(one.read_text().strip() == "1" for one in switches) and has_dnat_rules()
    except OSError as error:
        raise host_error(error, "read the settings of br_netfilter") from error


def may_have_kube_proxy() -> bool:
    """Returns whether kube-proxy has rules here. Those of iptables-legacy are assumed to be its."""
    if not Path(COUNT_PATH).exists():
        return False
    chains = (values_of(one, HEADERS) for one in _chains())
    return _has_legacy_table() or any(
        string(one.get(CHAIN_TABLE)) == "kube-proxy"
        or string(one.get(CHAIN_NAME)) == "KUBE-SERVICES"
        for one in chains
    )


def ruleset_version() -> object:
    """Returns a value that changes with each change of the nftables ruleset.

    For iptables-legacy, it changes only when the nat table is first used.
    """
    if not Path(COUNT_PATH).exists():
        return None
    try:
        reply = query(build_request(GETGEN, 0, FAMILY.pack(0)), NETLINK_NETFILTER)
        generation = bytes(values_of(reply, HEADERS)[GEN_ID])
    except (NoFamilyError, NetlinkError):
        generation = b""
    return generation, _has_legacy_table()


def _has_legacy_table() -> bool:
    """Returns whether iptables-legacy has a nat table. An nftables dump omits legacy tables."""
    for name in LEGACY_TABLES:
        try:
            if "nat" in Path("/proc/thread-self/net", name).read_text().split():
                return True
        except OSError:  # The module is not loaded, or only root may read the file.
            continue
    return False


def _chains() -> list[memoryview]:
    try:
        return query_all(build_request(GETCHAIN, NLM_F_DUMP, FAMILY.pack(0)), NETLINK_NETFILTER)
    except (NoFamilyError, NetlinkError):  # The kernel lacks nf_tables, or we lack CAP_NET_ADMIN.
        return []


def _is_dnat_chain(values: dict[int, bytes]) -> bool:
    hook = nested(values.get(CHAIN_HOOK)).get(HOOK_NUMBER)
    has_rules = any(values.get(CHAIN_USE, b""))
    return string(values.get(CHAIN_TYPE)) == "nat" and hook == PREROUTING and has_rules
