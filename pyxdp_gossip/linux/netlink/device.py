# SPDX-License-Identifier: BSD-2-Clause
"""Queries a device's XDP features, NAPI instances, flags and attached XDP program."""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from pyxdp_gossip.linux.netlink.interfaces import RTM_GETLINK
from pyxdp_gossip.linux.netlink.messages import (
    GENERIC,
    IFLA_XDP,
    IFLA_XDP_ATTACHED,
    IFLA_XDP_FD,
    IFLA_XDP_FLAGS,
    IFLA_XDP_PROG_ID,
    LINK,
    NESTED,
    build_request,
    nested,
    number,
    pack_attributes,
    read,
    text,
    u32,
)
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_DUMP,
    NetlinkError,
    NetlinkSocket,
    host_error,
    query,
)

NETLINK_GENERIC: Final = 16
GENL_ID_CTRL: Final = 16
CTRL_CMD_GETFAMILY: Final = 3
NETDEV_CMD_DEV_GET: Final = 1
NETDEV_CMD_NAPI_GET: Final = 11
IFF_MULTICAST: Final = 0x1000
NO_FAMILY: Final = "Linux before 6.3 does not report this"

RTM_SETLINK: Final = 19
XDP_FLAGS_UPDATE_IF_NOEXIST, XDP_FLAGS_DRV_MODE = 1, 4
NO_PROGRAM: Final = -1

# enum netdev_xdp_act
XDP_BASIC, XDP_REDIRECT, XDP_NDO_XMIT, XDP_ZERO_COPY = 1, 2, 4, 8
XDP_HW_OFFLOAD, XDP_RX_SG = 16, 32
# enum netdev_xdp_rx_metadata
RX_TIMESTAMP, RX_HASH, RX_VLAN = 1, 2, 4

# Maps the values of IFLA_XDP_ATTACHED (XDP_ATTACHED_DRV and so on) to mode names.
XDP_MODES: Final = {1: "native", 2: "skb", 3: "offload", 4: "several"}

CTRL_ATTR_FAMILY_ID, CTRL_ATTR_FAMILY_NAME = 1, 2

# The attribute sets "dev" and "napi" of Documentation/netlink/specs/netdev.yaml.
DEV_IFINDEX, DEV_XDP_FEATURES, DEV_XDP_ZC_MAX_SEGS = 1, 3, 4
DEV_XDP_RX_METADATA_FEATURES, DEV_XSK_FEATURES = 5, 6
NAPI_IFINDEX, NAPI_PID, NAPI_THREADED = 1, 4, 8


@dataclass(frozen=True, slots=True)
class NetdevFeatures:
    """A device's features from the netdev family. A field is None if the kernel does not report it.

    Attributes:
        xdp: Bits of `enum netdev_xdp_act` (Linux 6.3).
        zero_copy_buffers: The maximum number of buffers per frame in zero-copy mode (Linux 6.6).
        rx_metadata: Bits of `enum netdev_xdp_rx_metadata` (Linux 6.7).
        xsk: Bits of `enum netdev_xsk_flags`, which describe transmit features (Linux 6.8).
    """

    xdp: int | None = None
    zero_copy_buffers: int | None = None
    rx_metadata: int | None = None
    xsk: int | None = None


@dataclass(frozen=True, slots=True)
class AttachedProgram:
    """The mode and id of a device's XDP program. The id is 0 if the kernel does not report it."""

    mode: str
    program: int


@dataclass(frozen=True, slots=True)
class DeviceState:
    """The rtnetlink attributes of a device that `Link` does not include.

    Attributes:
        multicast: Whether multicast is enabled (IFF_MULTICAST).
        attached: The attached XDP program, or None.
    """

    multicast: bool
    attached: AttachedProgram | None


def parse_netdev_features(message: bytes | memoryview) -> NetdevFeatures:
    """Parses a reply to NETDEV_CMD_DEV_GET, starting at its nlmsghdr."""
    _, values = read(memoryview(message), GENERIC)
    numbers = {kind: number(value) for kind, value in values.items()}
    return NetdevFeatures(
        xdp=numbers.get(DEV_XDP_FEATURES),
        zero_copy_buffers=numbers.get(DEV_XDP_ZC_MAX_SEGS),
        rx_metadata=numbers.get(DEV_XDP_RX_METADATA_FEATURES),
        xsk=numbers.get(DEV_XSK_FEATURES),
    )


def napi_threads(messages: Iterable[memoryview], index: int) -> list[bool | None]:
    """Returns whether each of a device's NAPI instances is threaded, with None for unknown."""
    found: list[bool | None] = []
    for message in messages:
        _, values = read(message, GENERIC)
        if number(values.get(NAPI_IFINDEX)) == index:
            threaded = values.get(NAPI_THREADED)
            found.append((NAPI_PID in values) or None if threaded is None else any(threaded))
    return found


def query_netdev(index: int) -> NetdevFeatures | str:
    """Queries the netdev family for a device's features. Returns the reason if the query fails."""
    try:
        with NetlinkSocket(NETLINK_GENERIC) as netlink:
            family = _netdev_family(netlink)
            command = GENERIC.pack(NETDEV_CMD_DEV_GET, 1)
            reply = netlink.request(build_request(family, 0, command, {DEV_IFINDEX: u32(index)}))
            return NetdevFeatures() if reply is None else parse_netdev_features(reply)
    except NetlinkError as error:
        return NO_FAMILY if error.errno == errno.ENOENT else f"netdev: {error.strerror}"


def offers(index: int, feature: int) -> bool | None:
    """Returns whether a device has a bit of `enum netdev_xdp_act`, or None if that is unknown."""
    reply = query_netdev(index)
    bits = None if isinstance(reply, str) else reply.xdp
    return None if bits is None else bool(bits & feature)


def has_xdp_xmit(index: int) -> bool | None:
    """Returns whether a device can transmit redirected XDP frames, or None if that is unknown."""
    return offers(index, XDP_NDO_XMIT)


def query_napi(index: int) -> list[bool | None] | str:
    """Queries which NAPI instances of a device are threaded. Returns the reason if that fails."""
    try:
        with NetlinkSocket(NETLINK_GENERIC) as netlink:
            family = _netdev_family(netlink)
            command = GENERIC.pack(NETDEV_CMD_NAPI_GET, 1)
            request = build_request(family, NLM_F_DUMP, command, {NAPI_IFINDEX: u32(index)})
            return napi_threads(netlink.dump_all(request), index)
    except NetlinkError as error:
        too_old = error.errno in (errno.ENOENT, errno.EOPNOTSUPP)
        return "Linux before 6.8 does not report this" if too_old else f"netdev: {error.strerror}"


def _netdev_family(netlink: NetlinkSocket) -> int:
    named = {CTRL_ATTR_FAMILY_NAME: text("netdev")}
    command = GENERIC.pack(CTRL_CMD_GETFAMILY, 1)
    _, values = read(netlink.reply(build_request(GENL_ID_CTRL, 0, command, named)), GENERIC)
    return number(values[CTRL_ATTR_FAMILY_ID])


def query_state(index: int) -> DeviceState:
    """Queries a device's flags and XDP program, which needs no privilege.

    Raises:
        HostError: The device no longer exists.
    """
    request = build_request(RTM_GETLINK, 0, LINK.pack(0, 0, index, 0, 0))
    try:
        return device_state(query(request))
    except NetlinkError as error:
        raise host_error(error, f"read interface {index}") from error


def device_state(message: memoryview) -> DeviceState:
    """Parses the reply to RTM_GETLINK."""
    (_, _, _, flags, _), values = read(message, LINK)
    xdp = nested(values.get(IFLA_XDP))
    mode = XDP_MODES.get(number(xdp.get(IFLA_XDP_ATTACHED)))
    attached = AttachedProgram(mode, number(xdp.get(IFLA_XDP_PROG_ID))) if mode else None
    return DeviceState(bool(flags & IFF_MULTICAST), attached)


def native_refusal(index: int, program_fd: int) -> str:
    """Returns the driver's error message for refusing an XDP program in native mode.

    Creating a BPF link fails with only an errno, whereas rtnetlink also returns the driver's
    message. This function therefore repeats the attempt over rtnetlink. If the driver accepts the
    program this time, the program is detached at once.

    Args:
        index: The index of an interface that has no XDP program.
        program_fd: The descriptor of the program that the driver refused.

    Returns:
        A text such as "Invalid argument (ena: ...)", or "" if the driver accepted the program.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            netlink.request(_native_program(index, program_fd, XDP_FLAGS_UPDATE_IF_NOEXIST))
        except NetlinkError as error:
            return str(error.strerror)
        netlink.request(_native_program(index, NO_PROGRAM))
    return ""


def _native_program(index: int, program_fd: int, flags: int = 0) -> bytes:
    program = {
        IFLA_XDP_FD: program_fd.to_bytes(4, sys.byteorder, signed=True),
        IFLA_XDP_FLAGS: u32(flags | XDP_FLAGS_DRV_MODE),
    }
    values = {IFLA_XDP | NESTED: pack_attributes(program)}
    return build_request(RTM_SETLINK, NLM_F_ACK, LINK.pack(0, 0, index, 0, 0), values)
