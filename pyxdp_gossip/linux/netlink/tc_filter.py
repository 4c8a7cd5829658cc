# SPDX-License-Identifier: BSD-2-Clause
"""Attaches a direct-action BPF program as a tc filter, without disturbing other filters."""

from __future__ import annotations

import errno
import socket
from typing import Literal, NamedTuple

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.messages import (
    TCA_BPF_FD,
    TCA_BPF_FLAGS,
    TCA_BPF_ID,
    TCA_BPF_NAME,
    TCA_KIND,
    TCA_OPTIONS,
    TRAFFIC_CONTROL,
    build_request,
    nested,
    number,
    pack_attributes,
    read,
    string,
    text,
    u32,
)
from pyxdp_gossip.linux.netlink.socket import (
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
    query_all,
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
NLM_F_ECHO = 0x8
TCA_BPF_FLAG_ACT_DIRECT = 1

# The priority and the handle of this program's filters. Filters with a lower priority number run
# first, so this low number makes it unlikely that another filter ends the chain earlier. tc's
# automatic priorities count down from 49152. The handle is "XG" in ASCII.
FILTER_PRIORITY = 7
FILTER_HANDLE = 0x5847

NOT_FOUND_ERRNOS = frozenset((errno.ENOENT, errno.ENODEV, errno.EINVAL))


class Filter(NamedTuple):
    """The identity of a BPF filter. In the methods, `index` is the index of an interface.

    Attributes:
        name: The name that `tc filter show` displays.
        handle: The id that distinguishes the filter from our other filters in that direction.
    """

    name: str
    direction: Direction = "ingress"
    handle: int = FILTER_HANDLE

    def attach(self, index: int, program_fd: int) -> None:
        """Attaches a program, or atomically replaces the filter's. Adds a clsact qdisc if needed.

        The program should return TC_ACT_UNSPEC, so that later filters see the packet.

        Raises:
            NoModuleError: The kernel lacks the qdisc or the classifier.
            HostError: CAP_NET_ADMIN is missing, the interface does not exist, or another program's
                filter has our priority and handle.
        """
        what = f"attach the {self.direction} filter {self.name!r} to interface {index}"
        if (installed := self._installed_name(index)) not in (None, self.name):
            raise HostError(
                f"cannot {what}: the filter {installed!r} has the same priority and handle; "
                f"remove it with `tc filter del dev IF {self.direction} prio {FILTER_PRIORITY}`"
            )
        options = {
            TCA_BPF_FD: u32(program_fd),
            TCA_BPF_NAME: text(self.name),
            TCA_BPF_FLAGS: u32(TCA_BPF_FLAG_ACT_DIRECT),
        }
        values = {TCA_KIND: text("bpf"), TCA_OPTIONS: pack_attributes(options)}
        flags = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE
        with NetlinkSocket(NETLINK_ROUTE) as netlink:
            try:
                _add_clsact(netlink, index)
                netlink.request(build_request(RTM_NEWTFILTER, flags, self._header(index), values))
            except NetlinkError as error:
                # See qdisc_create() and tcf_proto_lookup_ops() in net/sched.
                if error.errno == errno.ENOENT:
                    raise no_module(what, "sch_ingress cls_bpf") from error
                raise host_error(error, what) from error

    def is_attached(self, index: int) -> bool:
        """Returns whether the filter is still attached. Other tools may remove the whole qdisc."""
        return self._installed_name(index) == self.name

    def detach(self, index: int) -> bool:
        """Detaches the filter, and returns whether it existed. Also removes an empty clsact qdisc.

        Raises:
            HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
        """
        if not self.is_attached(index):
            return False
        with NetlinkSocket(NETLINK_ROUTE) as netlink:
            try:
                kind = {TCA_KIND: text("bpf")}
                netlink.request(build_request(RTM_DELTFILTER, NLM_F_ACK, self._header(index), kind))
                if not (
                    has_ingress_qdisc(index)
                    or any(_filters(index, direction) for direction in PARENTS)
                ):
                    netlink.request(_clsact(RTM_DELQDISC, 0, index))
            except NetlinkError as error:
                if error.errno not in NOT_FOUND_ERRNOS:
                    what = f"detach the filter {self.name!r} from interface {index}"
                    raise host_error(error, what) from error
        return True

    def _header(self, index: int) -> bytes:
        info = FILTER_PRIORITY << 16 | socket.htons(ETH_P_ALL)
        return TRAFFIC_CONTROL.pack(0, index, self.handle, PARENTS[self.direction], info)

    def _installed_name(self, index: int) -> str | None:
        """Returns the name of the filter with our priority and handle, or None if there is none."""
        filters = _filters(index, self.direction, FILTER_PRIORITY)
        return next(
            (tc_filter.name for tc_filter in filters if tc_filter.handle == self.handle), None
        )


def has_ingress_qdisc(interface_index: int) -> bool:
    """Returns whether the interface has the older `ingress` qdisc instead of clsact.

    With that qdisc, the kernel silently attaches an egress filter to the ingress hook
    (ingress_tcf_block() in net/sched/sch_ingress.c).
    """
    # A dump would have the qdiscs of all interfaces. The kernel replies only with NLM_F_ECHO, and
    # only acknowledges the request if the qdisc has been removed again (tc_get_qdisc()).
    header = TRAFFIC_CONTROL.pack(0, interface_index, 0, TC_H_CLSACT, 0)
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            reply = netlink.request(build_request(RTM_GETQDISC, NLM_F_ACK | NLM_F_ECHO, header))
        except NetlinkError as error:
            if error.errno in NOT_FOUND_ERRNOS:
                return False
            raise host_error(error, f"read the qdisc of interface {interface_index}") from error
        return reply is not None and _entry(reply).kind == "ingress"


def earlier_filters(interface_index: int, direction: Direction) -> list[str]:
    """Describes the filters that run before this program's filter."""
    earlier = (
        tc_filter
        for priority in range(1, FILTER_PRIORITY)
        for tc_filter in _filters(interface_index, direction, priority)
        if tc_filter.handle  # Each priority begins with a header entry, whose handle is 0.
    )
    return sorted(
        {
            f"{tc_filter.name or tc_filter.kind} (priority {tc_filter.priority})"
            for tc_filter in earlier
        }
    )


def egress_programs(interface_index: int, name: str) -> dict[int, Filter]:
    """Returns the egress filters with this name, by the ids of their programs."""
    found = (
        tc_filter
        for tc_filter in _filters(interface_index, "egress", FILTER_PRIORITY)
        if tc_filter.name == name
    )
    return {tc_filter.program_id: Filter(name, "egress", tc_filter.handle) for tc_filter in found}


def _clsact(kind: int, flags: int, index: int) -> bytes:
    header = TRAFFIC_CONTROL.pack(0, index, CLSACT_HANDLE, TC_H_CLSACT, 0)
    return build_request(kind, flags | NLM_F_ACK, header, {TCA_KIND: text("clsact")})


def _add_clsact(netlink: NetlinkSocket, index: int) -> None:
    try:
        netlink.request(_clsact(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, index))
    except NetlinkError as error:
        if error.errno != errno.EEXIST:
            raise


class TcEntry(NamedTuple):
    """A qdisc or a filter. `name` is the name of a BPF filter, or "" if there is none."""

    handle: int
    priority: int
    kind: str
    name: str
    program_id: int = 0


def _entry(message: memoryview) -> TcEntry:
    (_, _, handle, _, info), values = read(message, TRAFFIC_CONTROL)
    kind = string(values.get(TCA_KIND))
    options = nested(values.get(TCA_OPTIONS)) if kind == "bpf" else {}
    name, program_id = string(options.get(TCA_BPF_NAME)), number(options.get(TCA_BPF_ID))
    return TcEntry(handle, info >> 16, kind, name, program_id)


def _filters(index: int, direction: str, priority: int = 0) -> list[TcEntry]:
    """Returns an interface's filters, or [] if it or its qdisc does not exist.

    With a `priority`, the kernel leaves out the others (tcf_chain_dump() in net/sched/cls_api.c).
    """
    header = TRAFFIC_CONTROL.pack(0, index, 0, PARENTS[direction], priority << 16)
    try:
        return [
            _entry(message)
            for message in query_all(build_request(RTM_GETTFILTER, NLM_F_DUMP, header))
        ]
    except NetlinkError as error:
        if error.errno in NOT_FOUND_ERRNOS:
            return []
        raise host_error(error, f"read the filters of interface {index}") from error
