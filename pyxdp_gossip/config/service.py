# SPDX-License-Identifier: BSD-2-Clause
"""Reads the [[service]] tables, which list the VIPs, ports and protocols of the POP."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain, product
from typing import Final

from pyxdp_gossip.config.dataplane import FORWARD
from pyxdp_gossip.config.schema import Setting
from pyxdp_gossip.config.table_reader import TableReader
from pyxdp_gossip.config.value_types import (
    FLAG,
    PORT,
    PREFIXES,
    TEXT,
    ValueType,
    choice,
    one_or_list,
    require,
)
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.session import PORT_MAX, Forward, Service

SERVICES_MAX: Final = (
    4096  # The maximum number of services per host. Each host sends its whole list to every peer.
)
PORT_RANGE: Final = re.compile(r"([0-9]{1,5})-([0-9]{1,5})")


def _ports(value: object) -> range:
    match = PORT_RANGE.fullmatch(value) if isinstance(value, str) else None
    first, last = (PORT.read(one) for one in (map(int, match.groups()) if match else [value] * 2))
    require(first <= last)
    return range(first, last + 1)


PORTS: Final = one_or_list(ValueType(f'{PORT.allowed}, a range like "8000-8100"', _ports))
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
        "The QUIC connection ids of this service name their host: [quic.md](quic.md).",
        example="true",
        default=False,
    ),
    "check": Setting(
        TEXT,
        "Health check of this service, in the form of `[announce] check`, which it overrides. It "
        "also works without that table. While it fails, `hand_off` applies.",
        example='"http://127.0.0.1:8080/health"',
        default_is="that of `[announce]`, or none",
        is_live=True,
    ),
    "forward": Setting(
        FORWARD,
        "Overrides `[dataplane] forward` for this service.",
        example='"on"',
        default_is="that of `[dataplane]`",
        is_live=True,
    ),
    "sessions": Setting(
        SESSIONS,
        'UDP only: "auto", "quic", "datagrams" or "none", how a client\'s session is recognised by '
        "this host's replies: [quic.md](quic.md).",
        example='"quic"',
        default=None,
        default_is='by port: `"quic"` for 443 and 853, `"none"` for DNS, SIP, IKE and others, else '
        '`"auto"`',
        after="quic",
    ),
}


def read_services(tables: Sequence[TableReader], forward: Forward) -> dict[Service, TableReader]:
    """Expands the [[service]] tables, and maps each service to its table, in the file's order.

    Args:
        forward: the default for services without their own `forward` key.

    Raises:
        ConfigError: a value is wrong, a service is listed twice, or there are too many.
    """
    services: dict[Service, TableReader] = {}
    for table in tables:
        for service in _expand(table, forward, SERVICES_MAX - len(services)):
            if service in services:
                raise table.error("vip", str(service), "each service once; remove one of the two")
            services[service] = table
    return services


def _expand(table: TableReader, forward: Forward, limit: int) -> Iterator[Service]:
    values = table.values(KEYS)
    prefixes, ports, protocols = values["vip"], values["port"], values["protocol"]
    if values["quic"] and "udp" not in protocols:
        raise table.error("quic", True, 'no `quic` beside `protocol = "tcp"`')
    if values["sessions"] and "udp" not in protocols:
        what = 'no `sessions` beside `protocol = "tcp"`: its sockets are its sessions'
        raise table.error("sessions", values["sessions"], what)
    # Count the services before expanding the prefixes, because a prefix such as a /64 has too many
    # addresses to expand.
    count = sum(one.num_addresses for one in prefixes) * sum(map(len, ports)) * len(protocols)
    if count > limit:
        what = (
            f"at most {SERVICES_MAX:,} services in the file, but with its ports and protocols "
            f"this makes {SERVICES_MAX - limit + count:,}"
        )
        raise table.error("vip", abbreviate_list(prefixes), what)
    for vip, port, protocol in product(chain(*prefixes), chain(*ports), protocols):
        if vip.is_multicast or vip.is_unspecified:
            raise table.error("vip", str(vip), "a unicast address")
        service = Service(
            vip, port, protocol, forward=values["forward"] or forward, check=values["check"]
        )
        if protocol == "udp":
            service = replace(service, quic=values["quic"])
            service = replace(service, sessions=values["sessions"] or service.usual_sessions)
        yield service
