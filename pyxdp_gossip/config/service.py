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
from itertools import chain, groupby, product
from operator import attrgetter
from typing import Any, Final

from pyxdp_gossip.config.announce import CHECK
from pyxdp_gossip.config.dataplane import FORWARD
from pyxdp_gossip.config.redaction import redacted
from pyxdp_gossip.config.schema import Setting, toml_of
from pyxdp_gossip.config.summary import format_prefix
from pyxdp_gossip.config.table_reader import TableReader
from pyxdp_gossip.config.value_types import (
    FLAG,
    PORT,
    PREFIXES,
    ExplainedError,
    ValueType,
    choice,
    one_or_list,
)
from pyxdp_gossip.errors import ConfigError, abbreviate_list
from pyxdp_gossip.session import PORT_MAX, Address, Forward, Prefix, Service, address_of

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


PORTS: Final = one_or_list(
    ValueType(f'a port in 1..{PORT_MAX} or a range like "8000-8100"', _ports)
)
PROTOCOLS: Final = one_or_list(choice("tcp", "udp"))
SESSIONS: Final = choice("auto", "quic", "datagrams", "none")
KEYS: Final = {
    "vip": Setting(
        PREFIXES,
        'Virtual IP address, a prefix like "198.51.100.0/24", or a list of them.',
        example='"198.51.100.1"',
    ),
    "port": Setting(
        PORTS, f'Port, 1 to {PORT_MAX}, a range like "8000-8100", or a list of them.', example="443"
    ),
    "protocol": Setting(PROTOCOLS, '"tcp", "udp", or a list of both.', example='"tcp"'),
    "quic": Setting(
        FLAG,
        "Whether this service's QUIC connection ids encode the host id: [quic.md](quic.md).",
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
        '"auto", "quic", "datagrams" or "none". See [quic.md](quic.md).',
        example='"quic"',
        default=None,
        default_is='by port: `"quic"` for 443 and 853, `"none"` for DNS, SIP, IKE and others, else '
        '`"auto"`',
        after="quic",
    ),
}


@dataclass(frozen=True, slots=True)
class _Listing:
    """One table's mention of a service.

    Attributes:
        width: the number of addresses in the table's narrowest prefix that contains the VIP.
        options: the keys of OPTIONS that the table sets, with their values.
    """

    table: TableReader
    width: int
    options: Mapping[str, Any]


def read_services(tables: Sequence[TableReader], forward: Forward) -> tuple[Service, ...]:
    """Expands the [[service]] tables, and returns each service once, in the file's order.

    Args:
        forward: the default for services without their own `forward` key.

    Raises:
        ConfigError: a value is wrong, two tables disagree, or there are too many services.
    """
    listings: defaultdict[Service, list[_Listing]] = defaultdict(list)
    # A template's loop may repeat a large table thousands of times. It is expanded only once.
    distinct: dict[object, TableReader] = {}
    for table in tables:
        distinct.setdefault((*table.values(KEYS).values(), *map(table.has, OPTIONS)), table)
    for table in distinct.values():
        for service, listing in _expand(table):
            listings[service].append(listing)
        if len(listings) > SERVICES_MAX:
            raise _too_many(table, "with this entry, the file has", len(listings))
    return tuple(_merge(service, found, forward) for service, found in listings.items())


def _expand(table: TableReader) -> Iterator[tuple[Service, _Listing]]:
    values = table.values(KEYS)
    prefixes = dict.fromkeys(values["vip"])
    port_ranges = dict.fromkeys(values["port"])
    protocols = dict.fromkeys(values["protocol"])
    for name in ("quic", "sessions"):
        if values[name] and "udp" not in protocols:
            raise table.reject(name, 'applies only to UDP, but `protocol` is "tcp"; remove the key')
    if values["check"] == "tcp" and "tcp" not in protocols:
        raise table.reject("check", '"tcp" cannot check a UDP service; use a URL or "none"')
    # Count the services before expanding anything, because a prefix such as a /64 has too many
    # addresses to expand.
    count = _count(map(_numbers_of, prefixes)) * _count(port_ranges) * len(protocols)
    if count > SERVICES_MAX:
        vips = abbreviate_list(list(map(format_prefix, prefixes)))
        cause = f"{vips} with these ports and protocols expands to"
        raise _too_many(table, cause, count)
    ports = dict.fromkeys(chain.from_iterable(port_ranges))
    options = {name: values[name] for name in OPTIONS if table.has(name)}
    widths: dict[Address, int] = {}
    for prefix in prefixes:
        for vip in map(address_of, prefix):
            if vip.is_multicast or vip.is_unspecified:
                raise table.error("vip", str(vip), "a unicast address that clients connect to")
            widths[vip] = min(prefix.num_addresses, widths.get(vip, SERVICES_MAX))
    for vip, port, protocol in product(widths, ports, protocols):
        yield Service(vip, port, protocol), _Listing(table, widths[vip], options)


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


def _merge(service: Service, listings: Sequence[_Listing], forward: Forward) -> Service:
    """Applies the options of all tables that list a service, from the widest prefix down."""
    inherited: dict[str, Any] = {}
    by_width = attrgetter("width")
    for _, equally_wide in groupby(sorted(listings, key=by_width, reverse=True), by_width):
        first, *others = equally_wide
        for other in others:
            merged, rival = (
                _with_options(service, {**inherited, **listing.options}, forward)
                for listing in (first, other)
            )
            for name in OPTIONS:
                if getattr(merged, name) != getattr(rival, name):
                    raise _disagreement(service, name, first, other)
        for listing in (first, *others):
            inherited |= listing.options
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
