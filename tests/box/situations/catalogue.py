# SPDX-License-Identifier: BSD-2-Clause
"""Lists all situations by name, and the situations that a box cannot reproduce."""

from __future__ import annotations

from typing import Final

from tests.box.situations import (
    of_agents,
    of_guesses,
    of_hand_off,
    of_hosts,
    of_internet,
    of_network,
    of_new_clients,
    of_outages,
    of_size,
    of_traffic,
    of_udp,
    of_udp_servers,
    of_xdp,
)

GROUPS: Final = {
    "Router, hosts and proxies": of_hosts.SITUATIONS,
    "Hand-offs and drains": of_hand_off.SITUATIONS + of_new_clients.SITUATIONS,
    "Traffic that could fool a guess": of_guesses.SITUATIONS,
    "Outages that heal": of_outages.SITUATIONS,
    "Agents": of_agents.SITUATIONS,
    "The network between the hosts": of_network.SITUATIONS,
    "Clients and services": of_traffic.SITUATIONS,
    "On the open Internet": of_internet.SITUATIONS,
    "UDP and QUIC": of_udp.SITUATIONS,
    "UDP servers with their own clients": of_udp_servers.SITUATIONS,
    "Python servers on AF_XDP": of_xdp.SITUATIONS,
    "With 100,000 connections": of_size.SITUATIONS,
}
SITUATIONS: Final = {one.name: one for group in GROUPS.values() for one in group}
NOT_PLAYED: Final = {
    "agent killed by its cgroup's memory limit": "the kernel sends it SIGKILL, as in *agent "
    "killed*; an allocation that fails is *agent out of memory*.",
    "wall clock of one host set": "all hosts of a box share the kernel's clock.",
    "long or jittering path between the hosts": "the links of a box have no delay.",
    "SYN cookies with a secret for each host": "the secret is one per kernel.",
    "connections idle for 20 minutes": "*connections idle for long* waits for 65 s.",
}
"""Maps each situation that is not played to the reason."""
