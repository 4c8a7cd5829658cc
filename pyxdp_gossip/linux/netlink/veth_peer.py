# SPDX-License-Identifier: BSD-2-Clause
"""Finds the peer of a veth, and the command prefix that enters the peer's network namespace."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from shlex import quote
from typing import Final

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.device import query_state
from pyxdp_gossip.linux.netlink.ethtool import has_gro, has_tx_checksum_offload
from pyxdp_gossip.linux.netlink.interfaces import RTM_GETLINK, Link
from pyxdp_gossip.linux.netlink.messages import (
    IFLA_IFNAME,
    IFLA_LINK,
    IFLA_LINK_NETNSID,
    IFLA_TARGET_NETNSID,
    LINK,
    NAMESPACE,
    NETNSA_FD,
    NETNSA_NSID,
    build_request,
    number,
    read,
    string,
    u32,
)
from pyxdp_gossip.linux.netlink.socket import NETLINK_ROUTE, NetlinkError, NetlinkSocket

RTM_GETNSID: Final = 90
CLONE_NEWNET: Final = 0x40000000
NAMED_NAMESPACES: Final = Path(
    "/run/netns"
)  # `ip netns` keeps its named namespaces in this folder.
PID1_NAMESPACE: Final = Path("/proc/1/ns/net")


@dataclass(frozen=True, slots=True)
class VethPeer:
    """The peer of a veth.

    Attributes:
        name: The peer's interface name.
        command: The prefix that runs a command in the peer's namespace, such as
            "ip netns exec router ". It is "" if the peer is in this namespace.
        has_checksum_offload: Whether the peer has TX checksum offload enabled, or None if unknown.
        has_napi: Whether the peer has GRO or a native XDP program, or None if unknown.
    """

    name: str
    command: str
    has_checksum_offload: bool | None
    has_napi: bool | None = None


UNKNOWN_PEER: Final = VethPeer("PEER", "in the network namespace of the veth's peer (PEER): ", None)


def veth_peer_of(link: Link) -> VethPeer:
    """Returns the peer of a veth, or UNKNOWN_PEER if the peer cannot be found.

    Finding a peer in another network namespace needs privileges. That namespace must also be a
    named namespace (`ip netns`) or the namespace of PID 1.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink, suppress(NetlinkError, HostError, OSError):
        local = _interface(netlink, link.index, {})
        index, namespace = number(local.get(IFLA_LINK)), local.get(IFLA_LINK_NETNSID)
        if namespace is None:
            return _query_peer(socket.if_indextoname(index), "")
        peer_name = string(
            _interface(netlink, index, {IFLA_TARGET_NETNSID: namespace})[IFLA_IFNAME]
        )
        for path, command in _namespaces():
            if _nsid(netlink, path) == namespace:
                return _query_peer_in(path, peer_name, command)
    return UNKNOWN_PEER


def _interface(netlink: NetlinkSocket, index: int, where: dict[int, bytes]) -> dict[int, bytes]:
    """Queries an interface's attributes. `where` may select another network namespace."""
    _, values = read(
        netlink.reply(build_request(RTM_GETLINK, 0, LINK.pack(0, 0, index, 0, 0), where)), LINK
    )
    return values


def _namespaces() -> Iterator[tuple[Path, str]]:
    """Yields the path of each visible network namespace, and the command prefix that enters it."""
    for path in sorted(NAMED_NAMESPACES.iterdir()) if NAMED_NAMESPACES.is_dir() else ():
        yield path, f"ip netns exec {quote(path.name)} "
    yield PID1_NAMESPACE, "nsenter -t 1 -n "


def _nsid(netlink: NetlinkSocket, path: Path) -> bytes | None:
    """Returns the id (nsid) that this namespace has assigned to the namespace at `path`."""
    with suppress(NetlinkError, OSError), path.open("rb") as file:
        wanted = {NETNSA_FD: u32(file.fileno())}
        _, values = read(
            netlink.reply(build_request(RTM_GETNSID, 0, NAMESPACE.pack(0), wanted)), NAMESPACE
        )
        return values.get(NETNSA_NSID)
    return None


def _query_peer(name: str, command: str) -> VethPeer:
    """Queries the settings of a peer in the calling thread's network namespace."""
    program = query_state(socket.if_nametoindex(name)).attached
    has_napi = (program is not None and program.mode == "native") or has_gro(name)
    return VethPeer(name, command, has_tx_checksum_offload(name), has_napi)


def _query_peer_in(path: Path, name: str, command: str) -> VethPeer:
    """Queries the settings of a peer in another network namespace.

    The query runs in a temporary thread, so the calling thread stays in its own namespace.
    """
    found: list[VethPeer] = []

    def query() -> None:
        import ctypes

        libc = ctypes.CDLL(None, use_errno=True)
        with suppress(HostError, OSError), path.open("rb") as file:
            if libc.setns(file.fileno(), CLONE_NEWNET) == 0:
                found.append(_query_peer(name, command))

    thread = threading.Thread(target=query, name="xg-far-end")
    thread.start()
    thread.join()
    return found[0] if found else VethPeer(name, command, None)
