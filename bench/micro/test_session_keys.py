# SPDX-License-Identifier: BSD-2-Clause
"""Measures how long `session_key` and `session_keys` take for each form of a session."""

from __future__ import annotations

import socket
from typing import Final

import pytest

import pyxdp_gossip as xg
from bench.micro.conftest import Timed

SESSIONS: Final = 10_000
PORTS: Final = range(1, 33)  # Each port is a service.
FAMILIES: Final = {
    4: (socket.AF_INET, "203.0.113.{}", "198.51.100.1"),
    6: (socket.AF_INET6, "2001:db8::{}", "2001:db8:100::1"),
}


@pytest.mark.parametrize("count", [2, 2048])
def test_session_key(paired: Timed, count: int) -> None:
    """The floor packs an address and a port that are already apart, and looks up no service."""
    services = [f"198.51.100.1:{port}" for port in range(1, 1 + count)]
    client, port = "203.0.113.9", 51000
    session = f"{client}:{port} -> {services[-1]}"
    paired(
        f"session_key, {count:,} services", lambda: xg.session_key(session, services),
        "inet_pton", lambda: socket.inet_pton(socket.AF_INET, client) + port.to_bytes(2),
    )  # fmt: skip


@pytest.mark.parametrize("form", ["texts", "objects"])
@pytest.mark.parametrize("version", FAMILIES)
def test_session_keys(paired: Timed, version: int, form: str) -> None:
    """The floor packs addresses and ports that are already apart, and looks up no service."""
    family, client, vip = FAMILIES[version]
    clients = [(client.format(number % 256), number) for number in range(SESSIONS)]
    services = [xg.Service.tcp(vip, port) for port in PORTS]
    objects = [xg.Session.tcp(client, services[client[1] % len(services)]) for client in clients]
    sessions = objects if form == "objects" else list(map(str, objects))

    def pack() -> bytes:
        return b"".join([socket.inet_pton(family, ip) + port.to_bytes(2) for ip, port in clients])

    paired(
        f"session_keys, IPv{version} {form}", lambda: xg.session_keys(sessions, services),
        "inet_pton", pack,
        items=SESSIONS, unit="session",
    )  # fmt: skip
