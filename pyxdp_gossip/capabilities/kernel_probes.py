# SPDX-License-Identifier: BSD-2-Clause
"""Detects each kernel feature with a minimal probe that leaves nothing behind."""

from __future__ import annotations

import errno
import mmap
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.netlink.listeners import listening_sockets
from pyxdp_gossip.linux.netlink.messages import NDA_FLAGS_EXT, NEIGHBOUR, build_request, u32
from pyxdp_gossip.linux.netlink.routes import RTM_NEWNEIGH
from pyxdp_gossip.linux.netlink.socket import NETLINK_ROUTE, NLM_F_ACK, NetlinkError, NetlinkSocket

ProbeResult = bool | str
"""Whether a feature is present, or a string that explains why the probe was inconclusive."""

AF_XDP: Final = 44
SO_PREFER_BUSY_POLL: Final = 69
BTF: Final = Path("/sys/kernel/btf/vmlinux")
NEEDS_BPF: Final = "needs CAP_BPF and CAP_NET_ADMIN"
NO_SUCH_FLAG: Final = 1 << 31  # A reserved bit of NDA_FLAGS_EXT.

PERMISSION_ERRNOS: Final = frozenset((errno.EPERM, errno.EACCES))


def _probe_result(code: int, needs: str) -> ProbeResult:
    """Converts a return code (0 or a negative errno) to a probe result.

    After a permission error, the result is the text `needs`, which names the missing privilege.
    """
    if code == 0:
        return True
    return needs if -code in PERMISSION_ERRNOS else False


def has_xdp() -> ProbeResult:
    """Probes for XDP programs in any mode, including generic XDP."""
    lib.xg_capture_messages()
    return _probe_result(lib.xg_probe_xdp(), NEEDS_BPF)


def has_tcp_lookup() -> ProbeResult:
    """Probes for the XDP helpers `bpf_skc_lookup_tcp` and `bpf_tcp_check_syncookie`."""
    found = has_xdp()
    if found is not True:
        return found
    kind, helpers = lib.BPF_PROG_TYPE_XDP, (lib.BPF_FUNC_skc_lookup_tcp,
                                            lib.BPF_FUNC_tcp_check_syncookie)  # fmt: skip
    return all(lib.libbpf_probe_bpf_helper(kind, helper, ffi.NULL) == 1 for helper in helpers)


def has_sockops() -> ProbeResult:
    """Probes for sockops programs, which receive the events of TCP sockets."""
    found = has_xdp()
    if found is not True:
        return found
    return bool(lib.libbpf_probe_bpf_prog_type(lib.BPF_PROG_TYPE_SOCK_OPS, ffi.NULL) == 1)


def _has_map(kind: int, key: int, value: int, entries: int, flags: int = 0) -> ProbeResult:
    lib.xg_capture_messages()
    return _probe_result(lib.xg_probe_map(kind, key, value, entries, flags), NEEDS_BPF)


def has_ring_buffer() -> ProbeResult:
    """Probes for BPF ring buffers."""
    return _has_map(lib.BPF_MAP_TYPE_RINGBUF, 0, 0, mmap.PAGESIZE)


def has_mmapable_arrays() -> ProbeResult:
    """Probes for arrays that user space can map into its memory (BPF_F_MMAPABLE)."""
    return _has_map(lib.BPF_MAP_TYPE_ARRAY, 4, 8, 1, lib.BPF_F_MMAPABLE)


def has_af_xdp() -> ProbeResult:
    """Probes for AF_XDP sockets."""
    try:
        socket.socket(AF_XDP, socket.SOCK_RAW).close()
    except OSError as error:
        return _probe_result(-(error.errno or errno.EINVAL), "needs CAP_NET_RAW")
    return True


def has_multi_buffer() -> ProbeResult:
    """Probes for multi-buffer support (XDP_USE_SG) of AF_XDP sockets in copy mode."""
    return _probe_result(lib.xg_probe_multi_buffer(), "needs CAP_NET_RAW")


def has_busy_polling() -> ProbeResult:
    """Probes for SO_PREFER_BUSY_POLL by setting it to 0. Setting it to 1 needs CAP_NET_ADMIN."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.setsockopt(socket.SOL_SOCKET, SO_PREFER_BUSY_POLL, 0)
        except OSError as error:
            return _probe_result(-(error.errno or errno.EINVAL), "needs CAP_NET_ADMIN")
    return True


def has_btf() -> ProbeResult:
    """Checks for the kernel's BTF, which is needed to load programs compiled on another machine."""
    return BTF.exists() or (False if BTF.parent.parent.exists() else "needs /sys")


def has_socket_lists() -> ProbeResult:
    """Probes whether sock_diag can list TCP sockets."""
    try:
        listening_sockets("tcp", ports=())
    except HostError:
        return False
    return True


def has_cgroup2() -> ProbeResult:
    """Checks whether the cgroup v2 tree is mounted."""
    try:
        return bool(mounts.cgroup2_mount())
    except HostError:
        return False


def has_managed_neighbours() -> ProbeResult:
    """Probes for managed neighbour entries, which the kernel keeps resolved.

    The probe sends a request that every kernel rejects, and examines the error message. A new
    kernel objects to a reserved bit in NDA_FLAGS_EXT. An old kernel ignores that attribute and
    objects to the missing address.
    """
    values = {NDA_FLAGS_EXT: u32(NO_SUCH_FLAG)}
    fixed = NEIGHBOUR.pack(socket.AF_INET, 1, 0, 0, 0)
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            netlink.request(build_request(RTM_NEWNEIGH, NLM_F_ACK, fixed, values))
        except NetlinkError as error:
            if error.errno in PERMISSION_ERRNOS:
                return "needs CAP_NET_ADMIN"
            message = (error.strerror or "").lower()
            if "reserved bit" in message:
                return True
            if "address not specified" in message:
                return False
            return f"unexpected error from the kernel: {error.strerror}"
    return "the kernel accepted the probe's invalid request"


PROBES: Final[Mapping[str, Callable[[], ProbeResult]]] = {
    "xdp": has_xdp,
    "tcp-lookup": has_tcp_lookup,
    "sockops": has_sockops,
    "ring-buffer": has_ring_buffer,
    "mmapable-arrays": has_mmapable_arrays,
    "af-xdp": has_af_xdp,
    "copy-multi-buffer": has_multi_buffer,
    "busy-polling": has_busy_polling,
    "btf": has_btf,
    "socket-ends": has_socket_lists,
    "cgroup-v2": has_cgroup2,
    "managed-neighbours": has_managed_neighbours,
}
