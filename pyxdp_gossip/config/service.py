# SPDX-License-Identifier: BSD-2-Clause
"""Reads the [[service]] tables, which list the VIPs, ports and protocols of the POP.

Each table is expanded to one service per VIP, port and protocol, so the data path never sees a
prefix. Tables may overlap. A key of a narrower prefix or a single VIP overrides the same key of a
wider prefix, whatever their order in the file. Tables with equally long prefixes must agree.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address
from itertools import chain, filterfalse, product
from operator import attrgetter
from typing import Any, Final

from pyxdp_gossip.addresses import PORT_MAX, Prefix, address_of
from pyxdp_gossip.config.announce import CHECK
from pyxdp_gossip.config.dataplane import FORWARD
from pyxdp_gossip.config.redaction import redacted
from pyxdp_gossip.config.schema import Setting, toml_of
from pyxdp_gossip.config.summary import format_prefix
from pyxdp_gossip.config.table_reader import TableReader
from pyxdp_gossip.config.value_types import (
    FLAG,
    PORT,
    PREFIX,
    ExplainedError,
    ValueType,
    choice,
    one_or_list,
)
from pyxdp_gossip.errors import ConfigError, abbreviate_list
from pyxdp_gossip.session import Forward, Protocol, Service

# The maximum number of services per host. Each host sends its whole list to every peer.
SERVICES_MAX: Final = 4096
PORT_RANGE: Final = re.compile(r"([0-9]{1,5})\s*[-\u2013]\s*([0-9]{1,5})")
# The keys in which overlapping tables can differ. `quic` is first because it affects `sessions`.
OPTIONS: Final = ("quic", "sessions", "forward", "check")


def _ports(value: object) -> range:
    match = PORT_RANGE.fullmatch(value) if isinstance(value, str) else None
    first, last = (
        PORT.read(bound) for bound in (map(int, match.groups()) if match else [value] * 2)
    )
    if first > last:
        raise ExplainedError(f'the range {value!r} is reversed; write "{last}-{first}"')
    return range(first, last + 1)


# Even nested prefixes are fewer than twice their addresses.
VIPS: Final = one_or_list(PREFIX, distinct_max=2 * SERVICES_MAX)
PORTS: Final = one_or_list(
    ValueType(f'a port in 1..{PORT_MAX} or a range like "8000-8100"', _ports)
)
PROTOCOLS: Final = one_or_list(choice("tcp", "udp"))
SESSIONS: Final = choice("auto", "quic", "datagrams", "none")
KEYS: Final = {
    "vip": Setting(
        VIPS,
        'Virtual IP address, a prefix like "198.51.100.0/24", or a list of them.',
        example='"198.51.100.1"',
    ),
    "port": Setting(
        PORTS, f'Port, 1 to {PORT_MAX}, a range like "8000-8100", or a list of them.', example="443"
    ),
    "protocol": Setting(PROTOCOLS, '"tcp", "udp", or a list of both.', example='"tcp"'),
    "quic": Setting(
        FLAG,
        "Whether this service's QUIC connection ids encode the host id: "
        "[quic.md](../guide/quic.md).",
        example="true",
        default=False,
    ),
    "check": Setting(
        CHECK,
        "Health check of this service; overrides `[announce] check`, takes the same values, and "
        "also works without `[announce]`. With `[dataplane] hand_off`, other hosts take new "
        "connections while the check fails.",
        example='"http://127.0.0.1:8080/health"',
        default_is="`[announce] check`, or no check without that table",
        is_live=True,
    ),
    "forward": Setting(
        FORWARD,
        "Overrides `[dataplane] forward` for this service.",
        example='"on"',
        default_is="`[dataplane] forward`",
        is_live=True,
    ),
    "sessions": Setting(
        SESSIONS,
        "UDP only. How sessions are detected from this host's replies: "
        '"auto", "quic", "datagrams" or "none". See [quic.md](../guide/quic.md).',
        example='"quic"',
        default=None,
        default_is='by port: `"quic"` for 443 and 853, `"none"` for DNS, SIP, IKE and others, else '
        '`"auto"`',
        after="quic",
    ),
}


@dataclass(frozen=True, slots=True)
class _Listing:
    """One table, and the keys of OPTIONS that it sets, with their values."""

    table: TableReader
    options: Mapping[str, Any]


class _Index:
    """Finds the tables that list a service, without storing each pair of table and service.

    Thousands of tables may each list thousands of services. A set of tables is therefore a bit mask
    of their positions in `_listings`. The tables of a service are the intersection of those of its
    VIP, its port and its protocol. A VIP is held packed, because that form is the fastest to hash.

    Attributes:
        services: the VIP, port and protocol of each service, in the file's order.
    """

    def __init__(self) -> None:
        self.services: dict[tuple[bytes, int, Protocol], None] = {}
        self._listings: list[_Listing] = []
        self._vips: dict[Prefix, list[bytes]] = {}
        self._prefixes: defaultdict[bytes, list[Prefix]] = defaultdict(list)
        self._by_prefix: defaultdict[Prefix, int] = defaultdict(int)
        self._by_port: defaultdict[int, int] = defaultdict(int)
        self._by_protocol: defaultdict[Protocol, int] = defaultdict(int)
        self._by_options: defaultdict[object, int] = defaultdict(int)

    def add(self, table: TableReader, values: Mapping[str, Any]) -> None:
        """Adds a table that has passed `_check`."""
        bit = 1 << len(self._listings)
        options = {name: values[name] for name in OPTIONS if table.has(name)}
        self._listings.append(_Listing(table, options))
        prefixes, protocols = dict.fromkeys(values["vip"]), dict.fromkeys(values["protocol"])
        ports = list(_distinct_ports(values["port"]))
        self._by_options[tuple(options.items())] |= bit
        for prefix in prefixes:
            self._by_prefix[prefix] |= bit
        for port in ports:
            self._by_port[port] |= bit
        for protocol in protocols:
            self._by_protocol[protocol] |= bit
        vips = chain.from_iterable(self._vips_of(prefix, table) for prefix in prefixes)
        listed = product(dict.fromkeys(vips), ports, protocols)
        self.services |= dict.fromkeys(filterfalse(self.services.__contains__, listed))

    def _vips_of(self, prefix: Prefix, table: TableReader) -> list[bytes]:
        if prefix not in self._vips:
            self._vips[prefix] = []
            for vip in map(address_of, prefix):
                if vip.is_multicast or vip.is_unspecified:
                    raise table.error("vip", str(vip), "a unicast address that clients connect to")
                self._vips[prefix].append(vip.packed)
                self._prefixes[vip.packed].append(prefix)
        return self._vips[prefix]

    def levels(self, vip: bytes, port: int, protocol: Protocol) -> list[Iterator[_Listing]]:
        """Groups a service's tables by their narrowest prefix with the VIP, the widest first."""
        by_host_bits: defaultdict[int, int] = defaultdict(int)
        for prefix in self._prefixes[vip]:
            by_host_bits[prefix.max_prefixlen - prefix.prefixlen] |= self._by_prefix[prefix]
        left, levels = self._by_port[port] & self._by_protocol[protocol], []
        for host_bits in sorted(by_host_bits):
            if tables := left & by_host_bits[host_bits]:
                levels.append(self._with_distinct_options(tables))
                left ^= tables
        return levels[::-1]

    def _with_distinct_options(self, tables: int) -> Iterator[_Listing]:
        """Yields the tables in the file's order, without those that repeat earlier options."""
        while tables:
            listing = self._listings[(tables & -tables).bit_length() - 1]
            yield listing
            tables &= ~self._by_options[tuple(listing.options.items())]


def read_services(tables: Sequence[TableReader], forward: Forward) -> tuple[Service, ...]:
    """Expands the [[service]] tables, and returns each service once, in the file's order.

    Args:
        forward: the default for services without their own `forward` key.

    Raises:
        ConfigError: a value is wrong, two tables disagree, or there are too many services.
    """
    # A template's loop may repeat a large table thousands of times. It is expanded only once.
    distinct: dict[object, tuple[TableReader, dict[str, Any]]] = {}
    for table in tables:
        values = table.values(KEYS)
        distinct.setdefault((*values.values(), *map(table.has, OPTIONS)), (table, values))
    index = _Index()
    for table, values in distinct.values():
        _check(table, values)
        index.add(table, values)
        if len(index.services) > SERVICES_MAX:
            raise _too_many(table, "with this entry, the file has", len(index.services))
    return tuple(
        _merge(Service(ip_address(vip), port, protocol), index.levels(vip, port, protocol), forward)
        for vip, port, protocol in index.services
    )


def _check(table: TableReader, values: Mapping[str, Any]) -> None:
    """Raises ConfigError if a table's keys contradict each other, or it has too many services."""
    prefixes, protocols = dict.fromkeys(values["vip"]), set(values["protocol"])
    for name in ("quic", "sessions"):
        if values[name] and "udp" not in protocols:
            raise table.reject(name, 'applies only to UDP, but `protocol` is "tcp"; remove the key')
    if values["check"] == "tcp" and "tcp" not in protocols:
        raise table.reject("check", '"tcp" cannot check a UDP service; use a URL or "none"')
    # Count the services before expanding anything, because a prefix such as a /64 has too many
    # addresses to expand.
    count = _count(map(_numbers_of, prefixes)) * _count(values["port"]) * len(protocols)
    if count > SERVICES_MAX:
        vips = abbreviate_list(list(map(format_prefix, prefixes)))
        cause = f"{vips} with these ports and protocols expands to"
        raise _too_many(table, cause, count)


def _distinct_ports(ranges: Iterable[range]) -> Iterator[int]:
    """Yields each port of the ranges once, in their order, and skips overlaps in one step."""
    is_seen = bytearray(PORT_MAX + 1)
    for ports in ranges:
        port = ports.start
        while (port := is_seen.find(0, port, ports.stop)) >= 0:
            is_seen[port] = 1
            yield port


def _numbers_of(prefix: Prefix) -> range:
    """Returns a prefix's addresses as numbers, which differ between the IP versions."""
    first = prefix.version << 128 | int(prefix.network_address)
    return range(first, first + (1 << prefix.max_prefixlen - prefix.prefixlen))


def _count(ranges: Iterable[range]) -> int:
    """Returns how many numbers are in any of the ranges, which may overlap."""
    count = end = 0
    for ports in sorted(ranges, key=attrgetter("start")):
        count += max(0, ports.stop - max(ports.start, end))
        end = max(end, ports.stop)
    return count


def _too_many(table: TableReader, cause: str, count: int) -> ConfigError:
    limit = f"but the limit is {SERVICES_MAX:,}; list fewer addresses or ports"
    return table.reject("vip", f"{cause} {count:,} services, {limit}")


def _merge(service: Service, levels: Iterable[Iterator[_Listing]], forward: Forward) -> Service:
    """Applies the options of all tables that list a service, from the widest prefix down."""
    inherited: dict[str, Any] = {}
    for equally_wide in levels:
        first = next(equally_wide)
        options = {**inherited, **first.options}
        for other in equally_wide:
            merged, rival = (
                _with_options(service, {**inherited, **listing.options}, forward)
                for listing in (first, other)
            )
            for name in OPTIONS:
                if getattr(merged, name) != getattr(rival, name):
                    raise _disagreement(service, name, first, other)
            options |= other.options
        inherited = options
    return _with_options(service, inherited, forward)


def _with_options(service: Service, options: Mapping[str, Any], forward: Forward) -> Service:
    is_udp = service.protocol == "udp"
    found = Service(
        service.vip,
        service.port,
        service.protocol,
        quic=is_udp and options.get("quic", False),
        forward=options.get("forward") or forward,
        check=options.get("check"),
    )
    if not is_udp:
        return found
    return replace(found, sessions=options.get("sessions") or found.usual_sessions)


def _disagreement(service: Service, name: str, earlier: _Listing, later: _Listing) -> ConfigError:
    blamed, other = (later, earlier) if name in later.options else (earlier, later)
    ours, theirs = (redacted("", listing.options) for listing in (blamed, other))
    there = f"sets {toml_of(theirs[name])}" if name in theirs else "omits the key"
    return blamed.table.reject(
        name,
        f"{toml_of(ours[name])} conflicts with entry {other.table.number}, which also "
        f"lists {service} and {there}; use the same value in both, or list the service once",
    )
