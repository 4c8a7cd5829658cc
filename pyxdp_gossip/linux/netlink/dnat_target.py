# SPDX-License-Identifier: BSD-2-Clause
"""Finds the address and port to which the DNAT rules send all clients of a service.

A connection from the host itself skips the NAT chains at the prerouting hook, because the output
hook has already decided its destination (nf_nat_inet_fn()). So this module runs those chains on a
SYN of which only the uplink and the destination are known. If the result depends on anything else,
such as the client's address, there is none. Unlike `dnat_match.py`, it never widens a condition.

The host's own connection to that target also skips the routing of incoming packets and the forward
hook. So a target is only returned if neither of them can drop the clients' packets.

The attributes' numbers are from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import errno
import operator
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from ipaddress import ip_address
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink import dnat_match as nft
from pyxdp_gossip.linux.netlink.conntrack import FAMILY, HEADERS, NETLINK_NETFILTER
from pyxdp_gossip.linux.netlink.dnat_match import Values, data_of, number_of
from pyxdp_gossip.linux.netlink.interfaces import first_address, index_of, link
from pyxdp_gossip.linux.netlink.messages import (
    build_request,
    nested,
    pack_attributes,
    string,
    u32,
    values_of,
)
from pyxdp_gossip.linux.netlink.nat_rules import (
    ALL_CHAINS,
    CHAIN_HOOK,
    CHAIN_USE,
    CHAINS_MAX,
    GETTABLE,
    HOOK_NUMBER,
    LEGACY_TABLES,
    TABLE_NAME,
    Chain,
    dnat_tables,
    ruleset_version,
)
from pyxdp_gossip.linux.netlink.routes import local_addresses
from pyxdp_gossip.linux.netlink.socket import HEADER, NetlinkError, query, query_all
from pyxdp_gossip.session import Service

GETSETELEM: Final = 10 << 8 | 13  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETSETELEM
META_IIF, META_IIFNAME, META_NFPROTO, META_L4PROTO = 4, 6, 15, 16
PAYLOAD_LEN, IMMEDIATE_DATA, DATA_VERDICT, VERDICT_CODE, VERDICT_CHAIN = 4, 2, 2, 1, 2
LOOKUP_SET, LOOKUP_SREG, LOOKUP_DREG, LOOKUP_IS_INVERTED = 1, 2, 3, 5
NAT_FAMILY, NAT_ADDRESS, NAT_PORT, NAT_FLAGS, REDIRECT_PORT, XT_REVISION = 2, 3, 5, 7, 1, 2
CONTINUE, JUMP, GOTO, RETURN = -1, -3, -4, -5
MAPS_ADDRESS, MAPS_PORT, SHIFTS = 0x01, 0x02, 0x60  # NF_NAT_RANGE_*; SHIFTS has OFFSET and NETMAP.
INET: Final = 1  # NFPROTO_INET
CHAIN_POLICY, FORWARD, ACCEPT = 5, 2, 1  # NFTA_CHAIN_POLICY, NF_INET_FORWARD, NF_ACCEPT
TABLE_FLAGS, DORMANT = 2, 1  # NFTA_TABLE_FLAGS, NFT_TABLE_F_DORMANT
IFNAMSIZ: Final = 16
COMPARISONS: Final = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)
# These are the flags, the first address and the first port of struct nf_nat_range, and of
# struct nf_nat_ipv4_multi_range_compat, which revision 0 of an IPv4 target has.
NAT_RANGE, NAT_RANGE_COMPAT = Struct("=I16s16x2s"), Struct("=4xI4s4x2s")
XT_MULTIPORT: Final = Struct("=BB15H16s")  # struct xt_multiport_v1
XT_TCP: Final = Struct("=4HI")  # Both ranges of ports, and all other conditions.
XT_DESTINATION: Final = 1
STEPS_MAX: Final = 1024  # One service runs at most this many rules, which takes a few ms.

Rule = list[tuple[str, Values]]


class Destination(NamedTuple):
    """The result of a translation. The address is None if it is that of the uplink."""

    address: Address | None
    port: int


class Result(Enum):
    """The end of a chain that has found no destination."""

    UNTRANSLATED = auto()
    UNKNOWN = auto()


class DnatTargets:
    """Follows the rules of the calling thread's network namespace, and caches its results.

    Args:
        uplinks: The interfaces on which the clients' packets arrive.
    """

    def __init__(self, uplinks: Collection[str]) -> None:
        self._uplinks = uplinks
        self._version: object = None
        self._bases: Sequence[Chain] = ()
        self._filtered: set[int] = set()  # These families may drop a forwarded packet.
        self._chains: dict[Chain, list[Rule]] = {}
        self._found: dict[tuple[Service, str], Destination | None] = {}

    def target(self, service: Service) -> tuple[Address, int] | None:
        """Returns where a TCP service's clients go, or None if they may not arrive there."""
        with suppress(HostError, OSError):  # The caller asks again at its next check.
            targets = {uplink: self._destination(service, uplink) for uplink in self._uplinks}
            found = [(uplink, target) for uplink, target in targets.items() if target]
            if found and all(self._delivers(uplink, to.address) for uplink, to in found):
                uplink, to = found[0]
                return to.address or first_address(uplink, service.vip.version), to.port
        return None

    def _delivers(self, uplink: str, address: Address | None) -> bool:
        """Returns whether the uplink's packets reach an address. Settings are read at each call."""
        if address is None:
            return True
        if address.is_unspecified:  # Only connect() treats it as a loopback address.
            return False
        interface = link(uplink)
        if address.is_loopback:  # IPv6 has no such setting, and always drops these packets.
            return address.version == 4 and any(_switches(4, interface.name, "route_localnet"))
        if local_addresses([address], interface.vrf):
            return True
        # The replies arrive on another interface, so the uplink's own switch is not enough.
        return (
            all(_switches(address.version, interface.name, "forwarding"))
            and self._filtered.isdisjoint((INET, nft.FAMILIES[address.version]))
            and not _has_legacy_tables(address.version)
        )

    def _destination(self, service: Service, uplink: str) -> Destination | None:
        if (version := ruleset_version()) != self._version:
            bases, rules = dnat_tables()
            self._bases = [base for base in bases if not _is_dormant(base)]
            self._filtered = _forward_filters() if self._bases else set()
            self._version, self._chains, self._found = version, {}, {}
            for chain, packed in rules:
                self._chains.setdefault(chain, []).append(list(nft.expressions_of(packed)))
        if (service, uplink) not in self._found:
            syn = Syn(self._chains, service, uplink)
            results = {syn.run(base) for base in self._bases if base[0] in (INET, syn.family)}
            results.discard(Result.UNTRANSLATED)
            only = results.pop() if len(results) == 1 else None
            self._found[service, uplink] = only if isinstance(only, Destination) else None
        return self._found[service, uplink]


@dataclass(slots=True)
class Syn:
    """A SYN from any client on its way through the chains."""

    chains: dict[Chain, list[Rule]]
    service: Service
    uplink: str
    steps: int = 0

    @property
    def family(self) -> int:
        return nft.FAMILIES[self.service.vip.version]

    def run(self, chain: Chain) -> Destination | Result:
        """Runs a chain, and those that it jumps to."""
        for rule in self.chains.get(chain, ()):
            self.steps += 1
            if self.steps > STEPS_MAX:
                return Result.UNKNOWN
            if (result := self._run_rule(chain, rule)) is not None:
                return result
        return Result.UNTRANSLATED

    def _run_rule(self, chain: Chain, rule: Rule) -> Destination | Result | None:
        """Returns None if the chain continues with its next rule."""
        registers: Values = {}  # It lacks the registers whose values are unknown.
        is_certain, result = True, None
        for name, values in rule:
            if nft.translates(name, values):
                if name == "nat" and number_of(values, NAT_FAMILY) not in (INET, self.family):
                    return None
                result = self._translate(name, values, registers)
            elif name == "immediate" and not number_of(values, nft.REGISTER):
                result = self._follow(chain, nested(nested(values[IMMEDIATE_DATA])[DATA_VERDICT]))
            elif name == "lookup" and values.get(LOOKUP_DREG) == bytes(4):  # This is a verdict map.
                return Result.UNKNOWN
            elif (matches := self._step(chain, name, values, registers)) is False:
                return None
            else:
                is_certain &= bool(matches)
        return result if is_certain or result is None else Result.UNKNOWN

    def _follow(self, chain: Chain, verdict: Values) -> Destination | Result | None:
        code = int.from_bytes(verdict[VERDICT_CODE], signed=True)
        if code in (JUMP, GOTO):
            result = self.run((*chain[:2], verdict[VERDICT_CHAIN]))
            return None if code == JUMP and result is Result.UNTRANSLATED else result
        return {CONTINUE: None, RETURN: Result.UNTRANSLATED}.get(code, Result.UNKNOWN)

    def _step(self, chain: Chain, name: str, values: Values, registers: Values) -> bool | None:
        """Runs a load or a test. Returns whether the rule continues, or None if that is unknown."""
        if name in ("counter", "log"):
            return True
        if name == "match":
            return self._xt_matches(string(values[nft.XT_NAME]), values)
        if name in ("cmp", "range"):
            return _compare(values, registers.get(number_of(values, nft.REGISTER)))
        if name == "lookup" and LOOKUP_DREG not in values:
            return _is_in_set(chain, values, registers.get(number_of(values, LOOKUP_SREG)))
        if (loaded := self._load(name, values, registers)) is None:
            registers.clear()
            return None
        registers[number_of(values, nft.BITWISE_DREG if name == "bitwise" else nft.REGISTER)] = (
            loaded
        )
        return True

    def _load(self, name: str, values: Values, registers: Values) -> bytes | None:
        if name == "immediate":
            return data_of(values, IMMEDIATE_DATA)
        if name == "bitwise" and nft.is_mask(values):
            source = registers.get(number_of(values, nft.REGISTER))
            return source and bytes(map(operator.and_, source, data_of(values, nft.BITWISE_MASK)))
        if name == "meta" and nft.REGISTER in values:
            return {
                META_IIF: u32(index_of(self.uplink) or 0),
                META_IIFNAME: self.uplink.encode().ljust(IFNAMSIZ, b"\0"),
                META_NFPROTO: bytes([self.family]),
                META_L4PROTO: bytes([socket.IPPROTO_TCP]),
            }.get(number_of(values, nft.META_KEY))
        if name == "payload" and nft.REGISTER in values:
            place = number_of(values, nft.PAYLOAD_BASE), number_of(values, nft.PAYLOAD_OFFSET)
            fields, length = nft.PAYLOAD_FIELDS, number_of(values, PAYLOAD_LEN)
            field, size = fields.get((self.family, *place)) or fields.get((0, *place)) or ("", 0)
            known = {
                "ports": self.service.port.to_bytes(2),
                "protocols": bytes([socket.IPPROTO_TCP]),
                "addresses": self.service.vip.packed,
            }
            return known[field][:length] if 0 < length <= size else None
        return None

    def _xt_matches(self, name: str, values: Values) -> bool | None:
        port, info = self.service.port, values.get(nft.XT_INFO, b"")
        if name == "tcp":
            *sources, first, last, others = XT_TCP.unpack_from(info)
            return first <= port <= last if (sources, others) == ([0, 0xFFFF], 0) else None
        if name == "multiport" and number_of(values, XT_REVISION) == 1:
            direction, count, *ports, ranges = XT_MULTIPORT.unpack_from(info)
            is_list = direction == XT_DESTINATION and not any(ranges)
            return port in ports[:count] if is_list else None
        return name == "comment" or None

    def _translate(self, name: str, values: Values, registers: Values) -> Destination | Result:
        vip = self.service.vip
        address: bytes | None = vip.packed
        port: bytes | None = self.service.port.to_bytes(2)
        if name == "target":
            name = string(values[nft.XT_NAME])
            if name not in ("DNAT", "REDIRECT"):
                return Result.UNKNOWN
            is_compat = vip.version == 4 and not number_of(values, XT_REVISION)
            layout = NAT_RANGE_COMPAT if is_compat else NAT_RANGE
            flags, to_address, to_port = layout.unpack_from(values[nft.XT_INFO])
            address = to_address[: len(vip.packed)] if flags & MAPS_ADDRESS else address
            port = to_port if flags & MAPS_PORT else port
        else:
            flags = number_of(values, NAT_FLAGS)
            if name == "nat" and NAT_ADDRESS in values:
                address = registers.get(number_of(values, NAT_ADDRESS))
            if (kind := NAT_PORT if name == "nat" else REDIRECT_PORT) in values:
                port = registers.get(number_of(values, kind))
        if not address or not port or flags & SHIFTS:
            return Result.UNKNOWN
        is_redirect = name in ("redir", "REDIRECT")
        return Destination(None if is_redirect else ip_address(address), int.from_bytes(port[:2]))


def _is_dormant(chain: Chain) -> bool:
    """Returns whether a chain's table is switched off. A dump still shows the chain's hook."""
    family, table, _name = chain
    request = build_request(GETTABLE, 0, FAMILY.pack(family), {TABLE_NAME: table})
    values = values_of(query(request, NETLINK_NETFILTER), HEADERS)
    return bool(number_of(values, TABLE_FLAGS) & DORMANT)


def _switches(version: int, interface: str, name: str) -> list[bool]:
    """Returns a sysctl's value for all interfaces, and its value for this one."""
    folder = Path(f"/proc/sys/net/ipv{version}/conf")
    return [int((folder / scope / name).read_text()) != 0 for scope in ("all", interface)]


def _forward_filters() -> set[int]:
    """Returns the families with a chain at the forward hook that has a rule or drops by policy."""
    messages = query_all(ALL_CHAINS, NETLINK_NETFILTER, CHAINS_MAX + 1)
    if len(messages) > CHAINS_MAX:
        return {INET}
    chains = ((message[HEADER.size], values_of(message, HEADERS)) for message in messages)
    return {
        family
        for family, chain in chains
        if number_of(nested(chain.get(CHAIN_HOOK)), HOOK_NUMBER) == FORWARD
        and (number_of(chain, CHAIN_USE) or number_of(chain, CHAIN_POLICY) != ACCEPT)
    }


def _has_legacy_tables(version: int) -> bool:
    """Returns whether iptables-legacy has any table. An nftables dump omits its chains."""
    names = Path("/proc/thread-self/net", LEGACY_TABLES[version == 6])
    return names.exists() and bool(names.read_text())


def _compare(values: Values, loaded: bytes | None) -> bool | None:
    operand, kind = data_of(values, nft.OPERAND), number_of(values, nft.OPERATOR)
    if loaded is None or len(loaded) < len(operand):
        return None
    loaded = loaded[: len(operand)]
    if nft.RANGE_END in values:
        return (operand <= loaded <= data_of(values, nft.RANGE_END)) == (kind == nft.EQUAL)
    return bool(COMPARISONS[kind](loaded, operand))


def _is_in_set(chain: Chain, values: Values, key: bytes | None) -> bool | None:
    """Queries the kernel, like `nft get element`. The key of a concatenation is refused."""
    if key is None:
        return None
    for _ in "value", "key", "element":  # Each of these attributes is the first of its kind.
        key = pack_attributes({1: key})
    family, table, _name = chain
    names = {1: table, 2: values[LOOKUP_SET], 3: key}  # NFTA_SET_ELEM_LIST_*
    is_inverted = bool(number_of(values, LOOKUP_IS_INVERTED))
    try:
        query(build_request(GETSETELEM, 0, FAMILY.pack(family), names), NETLINK_NETFILTER)
    except NetlinkError as error:
        return is_inverted if error.errno == errno.ENOENT else None
    return not is_inverted
