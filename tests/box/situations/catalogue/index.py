# SPDX-License-Identifier: BSD-2-Clause
"""Lists all situations by name, and the situations that a box cannot reproduce."""

from __future__ import annotations

from typing import Final

from tests.box.situations.catalogue import (
    agents,
    guesses,
    hand_off,
    hosts,
    internet,
    network,
    new_clients,
    outages,
    size,
    traffic,
    udp,
    udp_servers,
    xdp,
)

GROUPS: Final = {
    "Router, hosts and proxies": hosts.SITUATIONS,
    "Hand-offs and drains": hand_off.SITUATIONS + new_clients.SITUATIONS,
    "Traffic that could fool a guess": guesses.SITUATIONS,
    "Outages that heal": outages.SITUATIONS,
    "Agents": agents.SITUATIONS,
    "The network between the hosts": network.SITUATIONS,
    "Clients and services": traffic.SITUATIONS,
    "On the open Internet": internet.SITUATIONS,
    "UDP and QUIC": udp.SITUATIONS,
    "UDP servers with their own clients": udp_servers.SITUATIONS,
    "Python servers on AF_XDP": xdp.SITUATIONS,
    "With 100,000 connections": size.SITUATIONS,
}
SITUATIONS: Final = {situation.name: situation for group in GROUPS.values() for situation in group}
NOT_PLAYED: Final = {
    "agent killed by its cgroup's memory limit": "the kernel sends it SIGKILL, as in *agent "
    "killed*; an allocation that fails is *agent out of memory*.",
    "wall clock of one host set": "all hosts of a box share the kernel's clock.",
    "long or jittering path between the hosts": "the links of a box have no delay.",
    "SYN cookies with a secret for each host": "the secret is one per kernel.",
    "connections idle for 20 minutes": "*connections idle for long* waits for 65 s.",
}
"""Maps each situation that is not played to the reason."""
