# SPDX-License-Identifier: BSD-2-Clause
"""Converts a running host's tables to the state file format that state_file.py reads."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from operator import itemgetter
from typing import Any

from pyxdp_gossip._native import LINGER, NO_TEMPLATE, UNOWNED, TemplateStruct
from pyxdp_gossip.addresses import format_address, unpacked16
from pyxdp_gossip.agent.dataplane.live_tables import LiveTables
from pyxdp_gossip.agent.formats.hand_off_rules import HandOffRules
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.forward.explanation import FORMATS
from pyxdp_gossip.forward.forwarder import unpack_services
from pyxdp_gossip.forward.templates import HeaderTemplate
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies
from pyxdp_gossip.session import Service


def state_of(live: LiveTables, sessions_max: int) -> dict[str, Any]:
    """Returns the contents of a state file, with at most `sessions_max` sessions."""
    config, services = live.config, unpack_services(live.services)
    encapsulation = FORMATS[config.encapsulation]
    mac = bytes(6)
    peers = []
    for host, (address, cookies) in sorted(live.peers.items(), key=itemgetter(0)):
        is_active = live.owners.is_active(host)
        headers = _headers(live, live.owners.state(host)[2]) if is_active else None
        peer = {"id": host, "address": str(address)} | _path_keys(headers)
        if not is_active:
            peer["active"] = False
        if ENCAPSULATIONS[encapsulation].is_marked:
            peer |= _accepted_cookies(cookies)
        peers.append(peer)
        mac = headers.header[6:12] if headers else mac
    port = int.from_bytes(config.tunnel_port_be)
    tunnel: dict[str, Any] = {"port": port, "encapsulation": encapsulation}
    flood = _headers(live, NO_TEMPLATE if live.flood is None else live.flood)
    if flood:
        tunnel |= {"vni": flood.vni, "udp_checksum": flood.udp_checksum}
    if flood and any(config.flood_group_be):
        tunnel |= {"flood_group": str(unpacked16(config.flood_group_be)), "mtu": flood.mtu}
        tunnel |= _cookie(flood, "flood_cookie")
        mac = flood.header[6:12]
    own = str(unpacked16(config.address_be))
    return {
        "host": {"id": live.host, "address": own, "mac": mac.hex(":")} | _hand_off(live.hand_off),
        "tunnel": tunnel,
        "service": [
            {"vip": str(service.vip), "port": service.port, "protocol": service.protocol}
            | ({"quic": True} if service.quic else {})
            | ({"forward": "observe"} if service.forward == "observe" else {})
            | ({"sessions": service.sessions} if service.sessions else {})
            | _rule(live.hand_off, slot)
            for slot, service in services.items()
        ],
        "quic": [
            {
                "config_id": layout.config_id,
                "server_id_length": layout.server_id_length,
                "nonce_length": layout.nonce_length,
            }
            | ({"key": layout.key.hex()} if layout.key else {})
            for layout in live.quic
        ],
        "peer": peers,
        "session": list(_sessions(live, services, sessions_max)),
    }


def _hand_off(rules: HandOffRules) -> dict[str, Any]:
    """Returns the [host] keys of the hand-off."""
    keys = {"hand_off": True, "hand_off_exempt": [str(prefix) for prefix in rules.exempt]}
    return {key: value for key, value in keys.items() if value and rules.is_on}


def _rule(rules: HandOffRules, slot: int) -> dict[str, Any]:
    """Returns the [[service]] keys of the hand-off."""
    refusal = rules.refusal(slot)
    keys = {"refusal": refusal and refusal.name.lower(), "takers": rules.takers(slot)}
    return {key: value for key, value in keys.items() if value and rules.is_on}


def paths_of(live: LiveTables) -> list[HeaderTemplate | None]:
    """Returns the header templates that `PopState.paths` has for a dump of these tables."""
    indexes = [live.owners.state(host)[2] for host in live.peers if live.owners.is_active(host)]
    return [_headers(live, index) for index in (live.flood, *indexes) if index is not None]


def _headers(live: LiveTables, index: int) -> HeaderTemplate | None:
    row = live.templates[index * TemplateStruct.size : (index + 1) * TemplateStruct.size]
    # The row is empty for the index NO_TEMPLATE, which lies past the end of the array.
    if len(row) < TemplateStruct.size:
        return None
    return HeaderTemplate.unpack(row)


def _cookie(headers: HeaderTemplate, key: str = "cookie") -> dict[str, str]:
    """Returns `{key: cookie}` for the template, or `{}` if its tunnel format has no cookie."""
    at = headers.offsets.cookie
    return {} if at is None else {key: headers.header[at : at + 8].hex()}


def _accepted_cookies(cookies: PeerCookies) -> dict[str, list[str]]:
    """Returns the [[peer]] keys that list the cookies accepted in the peer's tunnel packets."""
    return {
        "cookies_here": [cookies.unicast.hex(), cookies.unicast_old.hex()],
        "cookies_flood": [cookies.flood.hex(), cookies.flood_old.hex()],
    }


def _path_keys(headers: HeaderTemplate | None) -> dict[str, Any]:
    """Returns the [[peer]] keys that describe the path to the peer."""
    if headers is None:
        return {}
    keys: dict[str, Any] = {"mac": headers.header[:6].hex(":"), "mtu": headers.mtu}
    if headers.l2_len > 14:
        keys["vlan"] = int.from_bytes(headers.header[14:16]) & 0xFFF
    return keys | _cookie(headers)


def _sessions(
    live: LiveTables, services: Mapping[int, Service], limit: int
) -> Iterator[dict[str, Any]]:
    for table in live.tables.values():
        for client, port, slot, owner, flags in table.sessions(limit):
            if slot not in services:
                continue
            limit -= 1
            yield {
                "client": str(ip_address(client)),
                "client_port": port,
                "vip": format_address(services[slot].vip),
                "port": services[slot].port,
                "protocol": services[slot].protocol,
                "owner": "unowned" if owner == UNOWNED else owner,
            } | ({"closed": True} if flags & LINGER else {})
