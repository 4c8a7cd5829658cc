# SPDX-License-Identifier: BSD-2-Clause
"""Attaches the tc egress program that learns UDP sessions from the services' replies.

The program's maps are the only record of these sessions. These maps must therefore survive agent
restarts, upgrades and changes of the other maps. A new agent adopts each of them whenever its shape
(type, sizes and flags) matches.
"""

from __future__ import annotations

import contextlib
import os
import struct
import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from pyxdp_gossip import netlink
from pyxdp_gossip._native import FIRST_ANSWERS
from pyxdp_gossip.bpf import tcx
from pyxdp_gossip.bpf.libbpf import (
    LRU_HASH,
    AdoptionError,
    BpfMap,
    MapShape,
    PinnedLink,
    lru_size,
    map_shape,
    possible_cpus,
)
from pyxdp_gossip.dataplane.settings import DataplaneSettings
from pyxdp_gossip.session import REPLY_TRACKED_SESSIONS, Service

FILTER: Final = "xg_answers"
# The handle of the program's tc filter. It differs from FILTER_HANDLE in netlink/tc_filter.py,
# which this project's other tc filter uses.
HANDLE: Final = 0x5841
CLIENT_BYTES: Final = 24  # struct xg_client_key
ID_BYTES: Final = 8
NAMES: Final = ("answered_clients", "answered_ids", "first_answers")
UDP_SERVICE: Final = struct.Struct("=B7xI")  # struct xg_udp_service: id_len, unanswered
PIN_PREFIX: Final = "answers-"  # The interface index follows this prefix.
CAPACITY_MIN: Final = 1024
"""The capacity of each map if no service tracks UDP sessions."""


def is_needed(settings: DataplaneSettings) -> bool:
    """Returns whether any service has sessions that can only be learned from its replies."""
    return any(one.sessions in REPLY_TRACKED_SESSIONS for one in settings.services)


def capacities(settings: DataplaneSettings) -> dict[str, int]:
    """Returns the capacity of each map, by map name."""
    if not is_needed(settings):
        return dict.fromkeys(NAMES, CAPACITY_MIN)
    clients = settings.config.table.clients_udp
    return {
        "answered_clients": clients,
        "answered_ids": clients,
        "first_answers": FIRST_ANSWERS,
    }


@contextlib.contextmanager
def adopted(settings: DataplaneSettings) -> Iterator[Mapping[str, BpfMap]]:
    """Yields the previous agent's pinned UDP maps that have the required shape."""
    sizes, found = capacities(settings), {}
    with contextlib.ExitStack() as stack:
        for name in NAMES:
            with contextlib.suppress(AdoptionError):
                pinned = BpfMap.pinned(settings.pins / "maps" / name)
                stack.callback(os.close, pinned.fd)
                key = ID_BYTES if name == "answered_ids" else CLIENT_BYTES
                value = 16 if name == "first_answers" else 8
                # Both sizes are accepted, because earlier releases created the maps without the
                # extra entries that `lru_size` adds.
                allowed = sizes[name], lru_size(sizes[name], possible_cpus())
                if map_shape(pinned.fd) in [MapShape(LRU_HASH, key, value, n, 0) for n in allowed]:
                    found[name] = pinned
        yield found


def speaks_quic(maps: Mapping[str, BpfMap], slot: int) -> bool:
    """Returns whether the service's server has replied to a QUIC handshake."""
    return bool(_udp_service(maps, slot)[0])


def resolve_auto(maps: Mapping[str, BpfMap], slot: int, service: Service) -> Service:
    """Replaces `sessions = "auto"` with the type that the programs apply to the service now."""
    if service.sessions != "auto":
        return service
    return replace(service, sessions="quic" if speaks_quic(maps, slot) else "datagrams")


def unreplied_datagrams(maps: Mapping[str, BpfMap], slot: int) -> int:
    """Returns the number of datagrams from new clients since the program last saw a reply."""
    return _udp_service(maps, slot)[1]


def clear_service(maps: Mapping[str, BpfMap], slot: int) -> None:
    """Resets what the programs have learned about the server of a slot."""
    maps["udp_services"].update(slot.to_bytes(4, sys.byteorder), bytes(UDP_SERVICE.size))


def _udp_service(maps: Mapping[str, BpfMap], slot: int) -> tuple[int, ...]:
    value = maps["udp_services"].lookup(slot.to_bytes(4, sys.byteorder))
    assert value is not None  # An array lookup succeeds for every slot.
    return UDP_SERVICE.unpack(value)


def attach(pins: Path, index: int, program_fd: int) -> None:
    """Attaches the program to an interface's egress, where it stays after this process exits.

    With tcx, the program is placed at the head of the chain, because another program, such as
    Cilium's, may end the chain early. On kernels without tcx, the program is attached as a tc
    filter, and `obstacle` reports what may prevent that filter from running.

    Raises:
        HostError: The kernel rejected the program.
    """
    if tcx.egress_programs(index) is not None:
        detach(pins, index)
        tcx.attach_first(pins / f"{PIN_PREFIX}{index}", program_fd, index).close()
    elif not netlink.has_ingress_qdisc(index):
        netlink.attach_filter(index, program_fd, FILTER, "egress", HANDLE)


def needs_attaching(pins: Path, index: int) -> bool:
    """Returns whether the program was detached, or another program was inserted before it."""
    programs = tcx.egress_programs(index)
    if programs is None:
        is_attached = netlink.has_filter(index, FILTER, "egress", HANDLE)
        return not is_attached and not netlink.has_ingress_qdisc(index)
    link = PinnedLink.find(pins / f"{PIN_PREFIX}{index}")
    if link is None:
        return True
    with contextlib.closing(link):
        return programs[:1] != [link.program_id]


def obstacle(index: int) -> str:
    """Returns the remedy if a qdisc or filter blocks the program, or an empty string."""
    if tcx.egress_programs(index) is not None:
        return ""
    if netlink.has_ingress_qdisc(index):
        return "replace the `ingress` qdisc, which has no egress hook, with `clsact`"
    if earlier := netlink.earlier_egress_filters(index):
        return (
            "an earlier egress filter may prevent the agent's filter from seeing packets: move "
            f"{', '.join(earlier)} after the agent's filter"
        )
    return ""


def detach(pins: Path, index: int) -> bool:
    """Detaches the program, whichever agent attached it, and returns whether it was attached."""
    link = PinnedLink.find(pins / f"{PIN_PREFIX}{index}")
    if link:
        link.remove()
    return netlink.detach_filter(index, FILTER, "egress", HANDLE) or link is not None


def pinned_interfaces(pins: Path) -> list[int]:
    """Returns the indexes of the interfaces to which an agent attached the program with tcx."""
    return [int(pin.name.removeprefix(PIN_PREFIX)) for pin in pins.glob(f"{PIN_PREFIX}*")]
