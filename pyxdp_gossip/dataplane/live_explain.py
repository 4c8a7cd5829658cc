# SPDX-License-Identifier: BSD-2-Clause
"""Explains a frame's verdict from a running host's tables and its kernel's sockets."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from pyxdp_gossip._native import FloodList
from pyxdp_gossip.bpf import libbpf
from pyxdp_gossip.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.dataplane.maps.receiver import receiver_of
from pyxdp_gossip.dataplane.programs import udp_egress
from pyxdp_gossip.dataplane.settings import DataplaneSettings
from pyxdp_gossip.forward.explanation import Explanation, explain
from pyxdp_gossip.forward.forwarder import Forwarder, pack_services
from pyxdp_gossip.session import KernelView

VIEWS: Final = {  # Maps the XDP action that xg_question returns to its meaning.
    "pass": KernelView.FULL,
    "tx": KernelView.TRANSIENT,
    "drop": KernelView.ABSENT,
}


def live_forwarder(
    maps: HostMaps, settings: DataplaneSettings, flood: FloodList, *, can_fragment: bool
) -> Forwarder:
    """Returns a C forwarder over the live tables and templates. It does no socket lookups.

    A QUIC service is treated as `sessions = "datagrams"` until its server has replied to a
    handshake. Before that reply, the service has no connections that could cause a miss.
    """
    services = dict(settings.by_slot)
    for slot, service in services.items():
        if service.sessions in ("auto", "quic"):
            is_quic = udp_egress.speaks_quic(maps.by_name, slot)
            services[slot] = replace(service, sessions="quic" if is_quic else "datagrams")
    return Forwarder(
        settings.config.host.id,
        maps.table4,
        maps.table6,
        maps.owners,
        maps.templates,
        pack_services(services),
        flood.first,
        quic=maps.quic,
        can_fragment=can_fragment,
        receiver=receiver_of(maps.config, maps.by_name["peers"]),
        hand_off=maps.hand_off.memory,
    )


def kernel_view(query_fd: int, frame: bytes, ifindex: int) -> KernelView:
    """Queries whether a local socket has the frame's session and would accept the segment.

    Args:
        query_fd: The descriptor of the program xg_question.
        frame: A TCP or UDP frame, starting with the Ethernet header.

    Raises:
        HostError: The kernel rejected the test run.
    """
    run = libbpf.run_program(query_fd, frame, ifindex=ifindex)
    return VIEWS.get(run.action, KernelView.UNCONFIRMED)


def explain_live(frame: bytes, forwarder: Forwarder, query_fd: int, ifindex: int) -> Explanation:
    """Explains the verdict of this host's XDP program for a frame, ignoring the flood rate limits.

    The kernel's sockets are only queried if the verdict depends on them. The query is a test run
    (BPF_PROG_TEST_RUN) of xg_question. It changes no counter, and sends no packet or event.

    Args:
        forwarder: A forwarder over the live tables.
        query_fd: The descriptor of the program xg_question.
    """
    found = explain(frame, forwarder)
    if found.asks_kernel:
        view = kernel_view(query_fd, found.question, ifindex)
        return explain(frame, forwarder, kernel_knows=view >= KernelView.TRANSIENT)
    return found
