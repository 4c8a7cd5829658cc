# SPDX-License-Identifier: BSD-2-Clause
"""Defines the pieces of TOML from which tests assemble configuration files."""

from __future__ import annotations

from pyxdp_gossip.config.key_file import generate_key_line

SECRET = bytes(range(32))
KEY_LINE = generate_key_line(lambda size: SECRET[:size])
MINIMAL_TOML = """
[host]
id = 3
interface = "eth0"
[gossip]
group = "239.192.7.1:7946"
key_file = "gossip.key"
[[service]]
vip = "198.51.100.1"
port = 443
protocol = "tcp"
"""
SERVICE = {"vip": "198.51.100.1", "port": 443, "protocol": "tcp"}
PEER = {"id": 4, "address": "10.8.0.14", "mac": "02:00:00:00:00:0a"}
UDP = {"vip": "198.51.100.1", "port": 443, "protocol": "udp"}
