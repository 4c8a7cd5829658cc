# SPDX-License-Identifier: BSD-2-Clause
"""Builds the keys and frames of numbered TCP sessions, and a forwarder for them."""

import struct
from ipaddress import ip_address

import pyxdp_gossip as xg

OWNER, PORT, CLIENT_PORT = 7, 443, 5000
VIPS = {4: ip_address("198.51.100.1"), 6: ip_address("2001:db8:100::1")}
CLIENTS = {4: ip_address("198.18.0.0"), 6: ip_address("2001:db8:c::")}
SERVICES = [xg.Service(vip, PORT, "tcp") for vip in VIPS.values()]


def key(family, number):
    ending = struct.pack("=H", 0) if family == 4 else struct.pack("=H4x", 1)
    return (CLIENTS[family] + number).packed + CLIENT_PORT.to_bytes(2) + ending


def ack(family, number, flags=0x10, payload=b"", sequence=1):
    if family == 4:
        header = f"0800 4500 {40 + len(payload):04x} 0000 4000 4006 0000"
    else:
        header = f"86dd 60000000 {20 + len(payload):04x} 0640"
    addresses = (CLIENTS[family] + number).packed + VIPS[family].packed
    tcp = struct.pack("!HHIIBBHI", CLIENT_PORT, PORT, sequence, 1, 0x50, flags, 1024, 0)
    return bytes(12) + bytes.fromhex(header) + addresses + tcp + payload


def syn(family, number, sequence=1):
    return ack(family, number, flags=0x02, sequence=sequence)


def template_to(host, mtu=1600):
    return xg.HeaderTemplate.build(
        source="10.8.0.1", destination=f"10.8.0.{host}", source_mac=bytes(6),
        destination_mac=bytes(6), tunnel_port=6080, cookie=bytes(8), mtu=mtu,
    )  # fmt: skip


def forwarder_on(table, **options):
    return xg.Forwarder.build(1, SERVICES, table, templates={OWNER: template_to(OWNER)}, **options)


def fill(table, numbers):
    for number in numbers:
        table.put(key(table.family, number), OWNER)
    return table
