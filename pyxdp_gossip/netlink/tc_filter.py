# SPDX-License-Identifier: BSD-2-Clause
"""Attaches a direct-action BPF program as a tc filter, without disturbing other filters."""

from __future__ import annotations

import errno
import socket
from typing import Literal, NamedTuple

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.netlink.messages import (
    TCA_BPF_FD,
    TCA_BPF_FLAGS,
    TCA_BPF_NAME,
    TCA_KIND,
    TCA_OPTIONS,
    TRAFFIC_CONTROL,
    build_request,
    nested,
    pack_attributes,
    read,
    string,
    text,
    u32,
)
from pyxdp_gossip.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    NetlinkError,
    NetlinkSocket,
    host_error,
    no_module,
)

Direction = Literal["ingress", "egress"]

RTM_NEWQDISC, RTM_DELQDISC, RTM_GETQDISC = 36, 37, 38
RTM_NEWTFILTER, RTM_DELTFILTER, RTM_GETTFILTER = 44, 45, 46

TC_H_CLSACT = 0xFFFFFFF1
CLSACT_HANDLE = 0xFFFF0000
CLSACT_INGRESS = 0xFFFFFFF2  # This parent also addresses the older "ingress" qdisc.
CLSACT_EGRESS = 0xFFFFFFF3
PARENTS = {"ingress": CLSACT_INGRESS, "egress": CLSACT_EGRESS}
ETH_P_ALL = 0x0003
TCA_BPF_FLAG_ACT_DIRECT = 1

# The priority and the handle of this program's filters. Filters with a lower priority number run
# first, so this low number makes it unlikely that another filter ends the chain earlier. tc's
# automatic priorities count down from 49152. The handle is "XG" in ASCII.
FILTER_PRIORITY = 7
FILTER_HANDLE = 0x5847

NOT_FOUND_ERRNOS = frozenset((errno.ENOENT, errno.ENODEV, errno.EINVAL))


def attach_filter(
    interface_index: int,
    program_fd: int,
    name: str,
    direction: Direction = "ingress",
    handle: int = FILTER_HANDLE,
) -> None:
    """Attaches a BPF program that runs on every ingress or egress packet of an interface.

    The program should return TC_ACT_UNSPEC, so that later filters see the packet. A clsact qdisc is
    added if there is none. A filter with the same name, priority and handle is replaced atomically,
    so this function can safely be called again.

    Args:
        program_fd: The descriptor of a program of type BPF_PROG_TYPE_SCHED_CLS.
        name: The name that `tc filter show` displays. `detach_filter` needs the same name.
        handle: The id that distinguishes the filter from our other filters in that direction.

    Raises:
        NoModuleError: The kernel lacks the qdisc or the classifier.
        HostError: CAP_NET_ADMIN is missing, the interface does not exist, or another program's
            filter has our priority and handle.
    """
    what = f"attach the {direction} filter {name!r} to interface {interface_index}"
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            _add_clsact(netlink, interface_index)
            installed = _installed_name(netlink, interface_index, direction, handle)
            if installed not in (None, name):
                raise HostError(
                    f"cannot {what}: the filter {installed!r} has the same priority and handle; "
                    f"remove it with `tc filter del dev IF {direction} prio {FILTER_PRIORITY}`"
                )
            options = {
                TCA_BPF_FD: u32(program_fd),
                TCA_BPF_NAME: text(name),
                TCA_BPF_FLAGS: u32(TCA_BPF_FLAG_ACT_DIRECT),
            }
            values = {TCA_KIND: text("bpf"), TCA_OPTIONS: pack_attributes(options)}
            flags = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE
            header = _filter_header(interface_index, direction, handle)
            netlink.request(build_request(RTM_NEWTFILTER, flags, header, values))
        except NetlinkError as error:
            # See qdisc_create() and tcf_proto_lookup_ops() in net/sched.
            if error.errno == errno.ENOENT:
                raise no_module(what, "sch_ingress cls_bpf") from error
            raise host_error(error, what) from error


def has_filter(
    interface_index: int,
    name: str,
    direction: Direction = "ingress",
    handle: int = FILTER_HANDLE,
) -> bool:
    """Returns whether the filter is still attached. Other tools may remove the whole qdisc.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            return _installed_name(netlink, interface_index, direction, handle) == name
        except NetlinkError as error:
            raise host_error(error, f"read the filters of interface {interface_index}") from error


def detach_filter(
    interface_index: int,
    name: str,
    direction: Direction = "ingress",
    handle: int = FILTER_HANDLE,
) -> bool:
    """Detaches the filter. Also removes the clsact qdisc if no other filter is left on it.

    Returns:
        False if the filter or the interface did not exist, otherwise True.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            if _installed_name(netlink, interface_index, direction, handle) != name:
                return False
            header = _filter_header(interface_index, direction, handle)
            kind = {TCA_KIND: text("bpf")}
            netlink.request(build_request(RTM_DELTFILTER, NLM_F_ACK, header, kind))
            _remove_empty_clsact(netlink, interface_index)
        except NetlinkError as error:
            if error.errno not in NOT_FOUND_ERRNOS:
                what = f"detach the {direction} filter {name!r} from interface {interface_index}"
                raise host_error(error, what) from error
            return False
    return True


def has_ingress_qdisc(interface_index: int) -> bool:
    """Returns whether the interface has the older `ingress` qdisc instead of clsact.

    With that qdisc, the kernel silently attaches an egress filter to the ingress hook
    (ingress_tcf_block() in net/sched/sch_ingress.c).
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        return "ingress" in _qdisc_kinds(netlink, interface_index)


def earlier_egress_filters(interface_index: int) -> list[str]:
    """Describes the egress filters that run before this program's filter."""
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        filters = _filters(netlink, interface_index, CLSACT_EGRESS)
    # For each priority, the dump has one header entry with handle 0 and then the actual filters.
    # The header entries are skipped.
    earlier = (one for one in filters if one.priority < FILTER_PRIORITY and one.handle)
    return sorted({f"{one.name or one.kind} (priority {one.priority})" for one in earlier})


def _qdisc_kinds(netlink: NetlinkSocket, index: int) -> set[str]:
    header = TRAFFIC_CONTROL.pack(0, index, 0, 0, 0)
    qdiscs = _dump(netlink, build_request(RTM_GETQDISC, NLM_F_DUMP, header))
    return {qdisc.kind for qdisc in qdiscs if qdisc.interface == index}


def _filter_header(index: int, direction: Direction, handle: int) -> bytes:
    info = FILTER_PRIORITY << 16 | socket.htons(ETH_P_ALL)
    return TRAFFIC_CONTROL.pack(0, index, handle, PARENTS[direction], info)


def _clsact(kind: int, flags: int, index: int) -> bytes:
    header = TRAFFIC_CONTROL.pack(0, index, CLSACT_HANDLE, TC_H_CLSACT, 0)
    return build_request(kind, flags | NLM_F_ACK, header, {TCA_KIND: text("clsact")})


def _add_clsact(netlink: NetlinkSocket, index: int) -> None:
    try:
        netlink.request(_clsact(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, index))
    except NetlinkError as error:
        if error.errno != errno.EEXIST:
            raise


def _remove_empty_clsact(netlink: NetlinkSocket, index: int) -> None:
    if "clsact" not in _qdisc_kinds(netlink, index):
        return
    if _filters(netlink, index, CLSACT_INGRESS) or _filters(netlink, index, CLSACT_EGRESS):
        return
    netlink.request(_clsact(RTM_DELQDISC, 0, index))


class Entry(NamedTuple):
    """A qdisc or a filter. `name` is the name of a BPF filter, or "" if there is none."""

    interface: int
    handle: int
    priority: int
    kind: str
    name: str


def _dump(netlink: NetlinkSocket, request: bytes) -> list[Entry]:
    found = []
    for message in netlink.dump_all(request):
        (_, index, handle, _, info), values = read(message, TRAFFIC_CONTROL)
        kind = string(values.get(TCA_KIND))
        options = nested(values.get(TCA_OPTIONS)) if kind == "bpf" else {}
        found.append(Entry(index, handle, info >> 16, kind, string(options.get(TCA_BPF_NAME))))
    return found


def _filters(netlink: NetlinkSocket, index: int, parent: int) -> list[Entry]:
    """Returns all filters of one direction, or [] if the qdisc or the interface does not exist."""
    header = TRAFFIC_CONTROL.pack(0, index, 0, parent, 0)
    try:
        return _dump(netlink, build_request(RTM_GETTFILTER, NLM_F_DUMP, header))
    except NetlinkError as error:
        if error.errno in NOT_FOUND_ERRNOS:
            return []
        raise


def _installed_name(
    netlink: NetlinkSocket, index: int, direction: Direction, handle: int
) -> str | None:
    """Returns the name of the filter with our priority and this handle, or None if there is none.

    The name of an unnamed filter is "".
    """
    for one in _filters(netlink, index, PARENTS[direction]):
        if (one.priority, one.handle) == (FILTER_PRIORITY, handle):
            return one.name
    return None
