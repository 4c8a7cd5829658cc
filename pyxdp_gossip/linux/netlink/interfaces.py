# SPDX-License-Identifier: BSD-2-Clause
"""Queries network interfaces and their addresses."""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple, TypedDict

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError, suppress_absence
from pyxdp_gossip.linux.netlink import ethtool
from pyxdp_gossip.linux.netlink.messages import (
    ADDRESS,
    IFA_ADDRESS,
    IFA_F_DADFAILED,
    IFA_F_TEMPORARY,
    IFA_FLAGS,
    IFA_LOCAL,
    IFLA_ADDRESS,
    IFLA_ALT_IFNAME,
    IFLA_CARRIER_CHANGES,
    IFLA_EXT_MASK,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_KIND,
    IFLA_LINK,
    IFLA_LINK_NETNSID,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    IFLA_NUM_RX_QUEUES,
    IFLA_NUM_TX_QUEUES,
    IFLA_VLAN_ID,
    IFLA_VLAN_PROTOCOL,
    LINK,
    build_request,
    nested,
    number,
    read,
    string,
    text,
    u32,
)
from pyxdp_gossip.linux.netlink.route_messages import family_of
from pyxdp_gossip.linux.netlink.socket import (
    HEADER,
    NLM_F_DUMP,
    NetlinkError,
    NetlinkSocket,
    host_error,
    query,
    query_all,
    query_family,
)

RTM_GETLINK, RTM_GETADDR = 18, 22

IFF_UP = 0x1
IFF_LOWER_UP = 0x10000  # The interface has carrier. Python's socket module lacks this constant.
ALTIFNAMSIZ = 128
# These kinds of tunnel have MAC addresses. A tap's kind is "tun".
ETHERNET_TUNNELS = ("erspan", "geneve", "gretap", "ip6erspan", "ip6gretap", "tun", "vxlan")
MAC_BYTES = 6
ETH_P_8021AD = b"\x88\xa8"
# This flag omits a link's counters from a reply. They make up half of the message, and are not
# needed.
RTEXT_FILTER_SKIP_STATS = 8
WITHOUT_STATS = {IFLA_EXT_MASK: u32(RTEXT_FILTER_SKIP_STATS)}
RT_SCOPE_UNIVERSE = 0

SIOCGIFMTU = 0x8921
# These kinds of devices install a native XDP program on the devices below them (bond_xdp_set() and
# netvsc_vf_setxdp() in Linux 6.12).
PASSES_XDP_DOWN = frozenset({"bond", "hv_netvsc"})


@dataclass(frozen=True, slots=True)
class Link:
    """A snapshot of a network interface.

    Attributes:
        mac: The 6-byte MAC address, or zeros if this kind of link has no Ethernet address.
        mtu: The size of the largest IP packet in bytes.
        up: Whether the interface is administratively up and has carrier.
        kind: The kind of a virtual link ("veth", "bridge"), otherwise the driver's name
            ("virtio_net", "ice"), or None if neither is known.
        rx_queues: The number of RX queues in use, as ethtool reports it.
        tx_queues: The same for TX queues. See also `stack_tx_queues`.
        max_queues: The driver's maximum number of RX and of TX queues, or 0 if it is unknown.
        vrf: The index of the VRF device whose routes apply to the interface, or 0.
        vlan: The tag of a VLAN device, or None.
        below: The name of a VLAN device's parent device, or "".
        master: The index of the bridge, bond or other master that receives its packets, or 0.
        carrier_changes: The number of carrier changes, including those during driver resets.
        is_802_1ad: Whether a VLAN device uses service tags (802.1ad) instead of 802.1Q.
    """

    index: int
    name: str
    mac: bytes
    mtu: int
    up: bool
    kind: str | None
    rx_queues: int
    tx_queues: int
    max_queues: int = 0
    vrf: int = 0
    master: int = 0
    vlan: int | None = None
    below: str = ""
    carrier_changes: int = field(default=0, compare=False)
    is_802_1ad: bool = False


def is_ethernet(interface: Link) -> bool:
    """Returns False for loopback and dummy devices, and for tunnels without MAC addresses."""
    return any(interface.mac) and interface.kind != "dummy"


def is_tunnel(interface: Link) -> bool:
    """Returns whether an interface is not Ethernet, or carries its frames in a tunnel."""
    return not is_ethernet(interface) or interface.kind in ETHERNET_TUNNELS


def device_of(interface: Link) -> Link:
    """Returns the device that receives an interface's frames, to which XDP programs are attached.

    For a VLAN interface, the result is the parent device. The VLAN device itself is unsuitable,
    because it only gets frames after GRO has merged them.

    Raises:
        HostError: The parent device no longer exists.
    """
    return device_of(link(interface.below)) if interface.below else interface


def find_link(interface: str) -> Link | None:
    """Acts like `link`, but returns None if the interface does not exist."""
    message = _link_named(interface)
    return _as_link(message) if message else None


def link(interface: str) -> Link:
    """Looks up an interface by its name or by an alternative name, which may exceed 15 characters.

    Raises:
        HostError: The interface does not exist. The message lists the existing interfaces.
    """
    if found := find_link(interface):
        return found
    existing = ", ".join(name for _index, name in socket.if_nameindex())
    raise HostError(f"no interface {interface!r}; there are: {existing}")


def index_of(interface: str) -> int:
    """Returns the index of the interface with this name or alternative name, or 0.

    Unlike `link`, it does not list all interfaces if there is no such interface.

    Raises:
        HostError: The kernel refused the query.
    """
    message = _link_named(interface)
    return int(LINK.unpack_from(message, HEADER.size)[2]) if message else 0


def _link_named(interface: str) -> memoryview | None:
    if not 0 < len(interface.encode()) < ALTIFNAMSIZ or "\0" in interface:
        return None
    return _query_link(0, interface)


def _query_link(index: int, name: str | None = None) -> memoryview | None:
    """Returns the kernel's message about an interface, or None if it does not exist."""
    try:
        return query(_link_request(index, name))
    except NetlinkError as error:
        if error.errno != errno.ENODEV:
            raise host_error(error, f"read interface {name or index!r}") from error
        return None


def _link_request(index: int, name: str | None = None) -> bytes:
    named = {} if name is None else {IFLA_ALT_IFNAME: text(name)}
    return build_request(RTM_GETLINK, 0, LINK.pack(0, 0, index, 0, 0), {**WITHOUT_STATS, **named})


def mac_and_mtu(netlink: NetlinkSocket, index: int) -> tuple[bytes, int]:
    """Queries a link's MAC address and MTU."""
    _, values = read(netlink.reply(_link_request(index)), LINK)
    return values.get(IFLA_ADDRESS, b""), number(values.get(IFLA_MTU))


def _as_link(message: memoryview) -> Link:
    (_, _, index, flags, _), values = read(message, LINK)
    info = nested(values.get(IFLA_LINKINFO))
    name = string(values[IFLA_IFNAME])
    mac = values.get(IFLA_ADDRESS, b"")
    wanted = IFF_UP | IFF_LOWER_UP
    rx_channels, tx_channels, max_queues = ethtool.channels(name)
    vrf, master = _masters(values, info)
    return Link(
        index=index,
        name=name,
        mac=mac if len(mac) == MAC_BYTES else bytes(MAC_BYTES),
        mtu=number(values.get(IFLA_MTU)),
        up=flags & wanted == wanted,
        kind=string(info.get(IFLA_INFO_KIND)) or ethtool.driver(name),
        rx_queues=rx_channels or number(values.get(IFLA_NUM_RX_QUEUES)) or 1,
        tx_queues=tx_channels or number(values.get(IFLA_NUM_TX_QUEUES)) or 1,
        max_queues=max_queues,
        vrf=vrf,
        master=master,
        carrier_changes=number(values.get(IFLA_CARRIER_CHANGES)),
        **_vlan_fields(values, info),
    )


class VlanFields(TypedDict, total=False):
    """The fields of `Link` that only a VLAN device has."""

    vlan: int
    below: str
    is_802_1ad: bool


def _vlan_fields(values: dict[int, bytes], info: dict[int, bytes]) -> VlanFields:
    """Returns a VLAN device's tag and parent, or {} if the parent is in another namespace."""
    if string(info.get(IFLA_INFO_KIND)) != "vlan" or IFLA_LINK_NETNSID in values:
        return {}
    data = nested(info.get(IFLA_INFO_DATA))
    return {
        "vlan": number(data.get(IFLA_VLAN_ID)),
        "is_802_1ad": data.get(IFLA_VLAN_PROTOCOL) == ETH_P_8021AD,
        "below": socket.if_indextoname(number(values.get(IFLA_LINK))),
    }


def _masters(values: dict[int, bytes], info: dict[int, bytes]) -> tuple[int, int]:
    """Returns the indexes (vrf, master), of which at most one is not 0.

    A VRF is reported separately from other masters. Unlike the port of a bridge or bond, an
    interface in a VRF still receives its own packets and has its own addresses.
    """
    index = number(values.get(IFLA_MASTER))
    is_vrf = string(info.get(IFLA_INFO_SLAVE_KIND)) == "vrf"
    return (index, 0) if is_vrf else (0, index)


def queues(device: Link) -> tuple[int, int] | None:
    """Returns the current numbers of RX and TX queues, thirty times faster than `link` does.

    Returns None if the device was deleted, or if another device has taken over its name.
    """
    try:
        if socket.if_nametoindex(device.name) != device.index:
            return None
    except OSError:
        return None
    rx_channels, tx_channels, _ = ethtool.channels(device.name)
    return rx_channels or device.rx_queues, tx_channels or device.tx_queues


def stack_tx_queues(device: Link) -> int | None:
    """Returns on how many queues the stack, and so an AF_XDP socket, can send.

    virtio_net adds queue pairs for an XDP program. ethtool counts them and they receive, but only
    XDP_TX sends on them (virtnet_xdp_set()). A socket there binds, and then silently sends nothing
    (__xsk_generic_xmit(), and virtnet_poll_tx() in zero-copy mode). Before Linux 6.8, only sysfs
    has the real number.

    Returns None if sysfs lacks the device, as it does if it belongs to another network namespace.
    """
    folder = Path("/sys/class/net", device.name)
    with suppress_absence(f"read {folder}"):
        if (folder / "address").read_text().strip() != device.mac.hex(":"):
            return None
        return sum(name.startswith("tx-") for name in os.listdir(folder / "queues"))
    return None


def current_mtu(device: Link) -> int:
    """Returns a device's MTU faster than `link` does, or `device.mtu` if it is gone."""
    request = struct.pack("16s24x", device.name.encode())
    with suppress_absence(f"query {device.name}"), socket.socket(type=socket.SOCK_DGRAM) as control:
        return int.from_bytes(fcntl.ioctl(control, SIOCGIFMTU, request)[16:20], sys.byteorder)
    return device.mtu


def _links(master: int = 0, limit: int | None = None) -> dict[int, dict[int, bytes]]:
    """Returns the attributes of a master's ports, or with 0 those of all interfaces, by index."""
    wanted = {**WITHOUT_STATS, IFLA_MASTER: u32(master)} if master else WITHOUT_STATS
    request = build_request(RTM_GETLINK, NLM_F_DUMP, LINK.pack(0, 0, 0, 0, 0), wanted)
    try:
        links = [read(message, LINK) for message in query_all(request, limit=limit)]
    except NetlinkError as error:
        raise host_error(error, "list the interfaces") from error
    return {index: values for (_, _, index, _, _), values in links}


def link_indexes(limit: int | None) -> list[int]:
    """Returns the indexes of the first `limit` interfaces, or with None those of all."""
    return sorted(_links(limit=limit))


def has_vlans(interface_index: int) -> bool:
    """Returns whether a VLAN device is on top of an interface."""
    return any(
        number(attributes.get(IFLA_LINK)) == interface_index
        and string(nested(attributes.get(IFLA_LINKINFO)).get(IFLA_INFO_KIND)) == "vlan"
        for attributes in _links().values()
    )


def lowest_devices(interface_index: int) -> list[str]:
    """Returns the names of the lowest devices below a VLAN device, macvlan, bridge or bond.

    The list is empty for a device that receives its frames directly.

    Raises:
        HostError: The kernel refused the query.
    """
    found, seen, pending = [], {interface_index}, _lower_devices(interface_index)[1]
    while pending:
        index = pending.pop(0)
        if index not in seen:
            seen.add(index)
            name, below = _lower_devices(index)
            pending += below
            if name and not below:
                found.append(name)
    return found


def xdp_ports(device: Link) -> list[Link]:
    """Returns the other devices that run a device's native XDP program.

    They are the ports of a bond, or the virtual function below hv_netvsc.

    Raises:
        HostError: A port has just disappeared.
    """
    if device.kind not in PASSES_XDP_DOWN:
        return []
    return [link(name) for name in lowest_devices(device.index)]


def _lower_devices(index: int) -> tuple[str, list[int]]:
    """Returns a device's name, and its ports and its parent. The name is "" if it is gone."""
    if not (message := _query_link(index)):
        return "", []
    _, values = read(message, LINK)
    name, parent = string(values[IFLA_IFNAME]), number(values.get(IFLA_LINK))
    if string(nested(values.get(IFLA_LINKINFO)).get(IFLA_INFO_KIND)) == "veth":
        return name, []  # It has no ports, and its peer does not count as a parent.
    below = set(_links(master=index))
    if parent and parent != index and IFLA_LINK_NETNSID not in values:
        below.add(parent)
    return name, sorted(below)


def link_exists(interface_index: int) -> bool:
    """Returns whether an interface still exists. A recreated interface has a different index."""
    try:
        socket.if_indextoname(interface_index)
    except OSError as error:  # Errors other than ENXIO, such as EMFILE, mean that the query failed.
        return error.errno != errno.ENXIO
    return True


def first_address(interface: str, version: int = 4, vips: Collection[Address] = ()) -> Address:
    """Returns the interface's first global address that is neither a VIP nor temporary.

    The kernel lists the newest IPv6 address first, so a VIP or a temporary address (RFC 8981) may
    come before the host's own address.

    Args:
        version: The IP version, 4 or 6.
        vips: The addresses to skip, because other hosts have them too.

    Raises:
        HostError: The interface does not exist, or has no such address.
    """
    index = link(interface).index
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    for row in address_rows(family, index):
        is_global = row.scope == RT_SCOPE_UNIVERSE and not row.address.is_multicast
        is_temporary = version == 6 and row.flags & IFA_F_TEMPORARY
        is_own = is_global and not is_temporary and row.address not in vips
        if is_own:
            return row.address
    raise HostError(
        f"interface {interface!r} has no global IPv{version} address (VIPs do not count): add one, "
        "or set [host] address"
    )


def addresses_of(interface: str) -> list[Address]:
    """Returns the interface's unicast addresses. Raises HostError if it does not exist."""
    index = link(interface).index
    return [
        row.address
        for family in (socket.AF_INET, socket.AF_INET6)
        for row in address_rows(family, index)
        if not row.address.is_multicast
    ]


def interface_with(address: Address) -> str | None:
    """Returns the name of the interface that has this address, or None."""
    for row in address_rows(family_of(address)):
        if row.address == address:
            return socket.if_indextoname(row.interface)
    return None


def duplicates(addresses: Collection[Address]) -> set[Address]:
    """Returns the given addresses that failed IPv6 duplicate address detection.

    Such an address is configured, but the kernel does not use it, because another host has it.
    """
    return {
        address
        for address in addresses
        if address.version == 6 and _ipv6_flags(address) & IFA_F_DADFAILED
    }


def _ipv6_flags(address: Address) -> int:
    """Returns an address's IFA_F_* bits, or 0 if no interface has it (inet6_rtm_getaddr())."""
    fixed = ADDRESS.pack(socket.AF_INET6, 0, 0, 0, 0)
    try:
        reply = query(build_request(RTM_GETADDR, 0, fixed, {IFA_ADDRESS: address.packed}))
    except NetlinkError as error:
        if error.errno not in (errno.EADDRNOTAVAIL, errno.EOPNOTSUPP):  # IPv6 may be disabled.
            raise
        return 0
    return number(read(reply, ADDRESS)[1].get(IFA_FLAGS))


class AddressRow(NamedTuple):
    """An address of an interface. `flags` holds IFA_F_* bits."""

    interface: int
    address: Address
    scope: int
    flags: int


def address_rows(family: int, interface_index: int = 0) -> Iterator[AddressRow]:
    """Yields the addresses of an interface, or with 0 those of all interfaces.

    For a point-to-point link, it yields the local end.
    """
    request = build_request(RTM_GETADDR, NLM_F_DUMP, ADDRESS.pack(family, 0, 0, 0, interface_index))
    try:
        messages = query_family(request)
    except NetlinkError as error:
        if error.errno != errno.ENODEV:
            raise
        return
    for message in messages:
        (_, _, _, scope, index), values = read(message, ADDRESS)
        address = values.get(IFA_LOCAL) or values[IFA_ADDRESS]
        yield AddressRow(index, ip_address(address), scope, number(values.get(IFA_FLAGS)))
