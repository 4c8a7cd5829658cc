# SPDX-License-Identifier: BSD-2-Clause
"""Parses which destinations an nftables rule may translate. This module does no I/O.

A rule is a list of expressions, all of which must match. So ignoring one, such as a set lookup or a
negation, only widens the result. `nft --debug=netlink list ruleset` prints them, also for the rules
of iptables-nft. The attributes' numbers are from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from pyxdp_gossip.linux.netlink.messages import nested, pack_attributes, string, text, values_of
from pyxdp_gossip.linux.netlink.socket import attributes
from pyxdp_gossip.session import Service

EXPR_NAME, EXPR_DATA, DATA_VALUE = 1, 2, 1
REGISTER: Final = 1  # The first attribute of a load or a comparison names its register.
META_KEY, PAYLOAD_BASE, PAYLOAD_OFFSET = 2, 2, 3
OPERATOR, OPERAND, RANGE_END = 2, 3, 4
BITWISE_DREG, BITWISE_MASK, BITWISE_XOR = 2, 4, 5
NAT_TYPE, XT_NAME, XT_INFO = 1, 1, 3
EQUAL, AT_MOST, AT_LEAST = 0, (2, 3), (4, 5)
SNAT, NETWORK_HEADER, TRANSPORT_HEADER = 0, 1, 2
FAMILIES: Final = {4: 2, 6: 10}  # Maps an IP version to its NFPROTO_ constant.

Field = tuple[str, int]
"""The name of an attribute of `DnatMatch`, and its size in a packet, in bytes."""
META_FIELDS: Final = {15: ("families", 1), 16: ("protocols", 1)}
# The key is the family, the header and the offset in it. Family 0 stands for both.
PAYLOAD_FIELDS: Final = {
    (0, TRANSPORT_HEADER, 2): ("ports", 2),
    (FAMILIES[4], NETWORK_HEADER, 9): ("protocols", 1),
    (FAMILIES[4], NETWORK_HEADER, 16): ("addresses", 4),
    (FAMILIES[6], NETWORK_HEADER, 24): ("addresses", 16),
}
# These are the destination ports and `invflags` of struct xt_tcp and struct xt_udp.
XT_PORTS: Final = {"tcp": Struct("=4xHH3xB"), "udp": Struct("=4xHHB")}
XT_INV_DSTPT: Final = 2
# Any other target of iptables may translate a destination.
OTHER_TARGETS: Final = ("SNAT", "MASQUERADE", "MARK", "CONNMARK", "LOG", "NFLOG")
ACTIONS: Final = [pack_attributes({EXPR_NAME: text(name)}) for name in ("nat", "redir", "target")]

Values = dict[int, bytes]


class DnatMatch(NamedTuple):
    """The conditions that a packet must meet for a rule to translate it. There may be more."""

    families: range = range(1 << 8)
    protocols: range = range(1 << 8)
    ports: range = range(1 << 16)
    addresses: range = range(1 << 128)

    def narrowed(self, name: str, first: int, last: int) -> DnatMatch:
        """Returns the match with a further condition on one attribute."""
        old = getattr(self, name)
        return self._replace(**{name: range(max(old.start, first), min(old.stop, last + 1))})


def matching(matches: Iterable[DnatMatch], service: Service) -> list[DnatMatch]:
    """Returns the matches whose conditions a service meets."""
    family, address, port = FAMILIES[service.vip.version], int(service.vip), service.port
    protocol = int(socket.IPPROTO_TCP if service.protocol == "tcp" else socket.IPPROTO_UDP)
    return [
        match
        for match in matches
        if port in match.ports
        and address in match.addresses
        and protocol in match.protocols
        and family in match.families
    ]


def may_translate(expressions: bytes) -> bool:
    """Returns whether a rule is worth parsing, which takes much longer than this search."""
    return any(action in expressions for action in ACTIONS)


def parse_rule(family: int, expressions: bytes) -> DnatMatch | None:
    """Returns a rule's conditions, or None if it translates no destination.

    Args:
        family: The family of the rule's table.
        expressions: The value of NFTA_RULE_EXPRESSIONS.
    """
    match = DnatMatch()
    if family in FAMILIES.values():
        match = match.narrowed("families", family, family)
    field, register, mask = None, None, b""  # These describe the last load.
    for name, values in expressions_of(expressions):
        if translates(name, values):
            return match
        is_loaded = values.get(REGISTER) == register
        if name in ("cmp", "range"):
            if field and is_loaded and (bounds := _bounds(values, field[1], mask)):
                match = match.narrowed(field[0], *bounds)
        elif name == "bitwise" and is_loaded and not mask and is_mask(values):
            register, mask = values[BITWISE_DREG], data_of(values, BITWISE_MASK)
        elif name == "match" and (layout := XT_PORTS.get(string(values.get(XT_NAME)))):
            first, last, inverted = layout.unpack_from(values[XT_INFO])
            match = match if inverted & XT_INV_DSTPT else match.narrowed("ports", first, last)
        else:
            field, register, mask = _field(name, values, match), values.get(REGISTER), b""
    return None


def expressions_of(packed: bytes) -> Iterator[tuple[str, Values]]:
    """Yields the name and the attributes of each expression of a rule."""
    for _, element in attributes(memoryview(packed), 0):
        values = values_of(element, 0)
        yield string(values.get(EXPR_NAME)), nested(values.get(EXPR_DATA))


def translates(name: str, values: Values) -> bool:
    """Returns whether an expression may translate a destination."""
    if name == "target":
        return string(values.get(XT_NAME)) not in OTHER_TARGETS
    return name == "redir" or (name == "nat" and number_of(values, NAT_TYPE) != SNAT)


def _field(name: str, values: Values, match: DnatMatch) -> Field | None:
    """Returns the field that an expression loads, if it is one of `DnatMatch`."""
    if name == "meta":
        return META_FIELDS.get(number_of(values, META_KEY))
    if name != "payload":
        return None
    place = number_of(values, PAYLOAD_BASE), number_of(values, PAYLOAD_OFFSET)
    family = match.families.start if len(match.families) == 1 else 0
    return PAYLOAD_FIELDS.get((family, *place)) or PAYLOAD_FIELDS.get((0, *place))


def is_mask(values: Values) -> bool:
    """Returns whether a bitwise expression only clears bits."""
    return BITWISE_MASK in values and not any(data_of(values, BITWISE_XOR))


def _bounds(values: Values, size: int, mask: bytes) -> tuple[int, int] | None:
    """Returns bounds on the values that pass a comparison, which may cover only a prefix."""
    operator, operand = number_of(values, OPERATOR), data_of(values, OPERAND)
    if max(len(operand), len(mask)) > size or (mask and (operator != EQUAL or RANGE_END in values)):
        return None
    highest = (1 << 8 * size) - 1
    first = int.from_bytes(operand.ljust(size, b"\0"))
    last = int.from_bytes((data_of(values, RANGE_END) or operand).ljust(size, b"\xff"))
    if operator == EQUAL:
        return first, last | (highest ^ int.from_bytes(mask.ljust(size, b"\xff")))
    if operator in AT_MOST:
        return 0, last
    return (first, highest) if operator in AT_LEAST else None


def number_of(values: Values, kind: int) -> int:
    """Returns an integer attribute, or 0 if it is missing."""
    return int.from_bytes(values.get(kind, b""))


def data_of(values: Values, kind: int) -> bytes:
    """Returns the constant in a nested attribute, which is empty if that is missing."""
    return nested(values.get(kind)).get(DATA_VALUE, b"")
