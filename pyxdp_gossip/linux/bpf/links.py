# SPDX-License-Identifier: BSD-2-Clause
"""Attaches loaded programs through BPF links, and finds the programs that are attached."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path

from pyxdp_gossip.errors import HostError, KernelError
from pyxdp_gossip.linux.bpf.failures import (
    ATTACH_HINTS,
    HINTS,
    OCCUPIED_ERRNOS,
    SOCKOPS_HINTS,
    checked,
    system_error,
)
from pyxdp_gossip.linux.bpf.libbpf import Pinned, default_options, maps_of, object_info
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib


class PinnedLink(Pinned[Path | None]):
    """A BPF link whose pin keeps the program attached after the process exits.

    The programs of a crashed agent therefore keep running. The next agent opens the pin and
    replaces the program atomically, so every packet is handled by the old or by the new program.
    """

    @classmethod
    def create(
        cls, pin: Path | None, program_fd: int, target: int, attach_type: int, flags: int,
        what: str, hints: Mapping[int, str] = HINTS,
    ) -> PinnedLink:  # fmt: skip
        """Attaches a program and pins the link.

        Args:
            pin: A path in an existing folder of a BPF file system. With None, the link is not
                pinned, and the program is detached when the process exits.
            target: An interface index or a cgroup descriptor.
            attach_type: BPF_XDP, BPF_TCX_* or BPF_CGROUP_SOCK_OPS.
            flags: XDP_FLAGS_* for XDP, the position in the chain for tcx, or 0 for a cgroup.
            what: The description of the operation, for error messages.
            hints: Maps an errno to a hint for the operator.
        """
        lib.xg_clear_message()
        fd = checked(what, lib.xg_link_create(program_fd, target, attach_type, flags), hints)
        link = cls(pin, fd)
        if pin is None:
            return link
        pin.unlink(missing_ok=True)
        try:
            link.pin_at(pin)
        except HostError:
            link.close()
            raise
        return link

    def pin_at(self, pin: Path) -> None:
        """Pins this open link at `pin`, also when its original pin is gone or hidden."""
        checked(f"cannot pin {pin}", lib.bpf_obj_pin(self.fd, os.fsencode(pin)))
        self.pin = pin

    def replace(self, program_fd: int) -> bool:
        """Replaces the program atomically. Returns False if the device or cgroup is gone."""
        rc: int = lib.bpf_link_update(self.fd, program_fd, ffi.NULL)
        if rc == 0:
            return True
        if -rc in (errno.ENOLINK, errno.ENODEV, errno.EINVAL):
            return False
        raise system_error(f"cannot replace the program of {self.pin}", -rc)

    @property
    def ifindex(self) -> int:
        """The interface index of an XDP link, or 0 if the interface no longer exists."""
        return self._target[0]

    @property
    def is_attached(self) -> bool:
        """False if the device or cgroup was removed, or if another tool detached the program."""
        return self._target[0] != 0

    @property
    def program_id(self) -> int:
        """The kernel's id of the link's program."""
        return self._target[1]

    def is_on(self, ifindex: int) -> bool:
        """Returns whether the link's XDP program is attached to this interface.

        The program id is compared too, because an interface in another network namespace may have
        the same index.
        """
        return self._target == (ifindex, _attached(ifindex)[0])

    @property
    def _target(self) -> tuple[int, int]:
        """The id of the link's interface or cgroup, and the id of its program."""
        target, program_id = ffi.new("uint64_t *"), ffi.new("uint32_t *")
        checked(
            f"cannot query the BPF link {self.pin}", lib.xg_link_target(self.fd, target, program_id)
        )
        return int(target[0]), int(program_id[0])

    def detach(self) -> None:
        """Detaches the program without removing the pin, which may belong to a newer link."""
        lib.bpf_link_detach(self.fd)
        self.close()

    def remove(self) -> None:
        """Detaches the program and removes the pin."""
        if self.pin:
            self.pin.unlink(missing_ok=True)
        self.detach()


def related_links(
    ifindex: int, maps: Callable[[int], frozenset[int]] = maps_of
) -> Iterator[tuple[int, PinnedLink]]:
    """Yields the links whose programs share a map with an interface's XDP program.

    The XDP program's own link is included. The search covers all links in the kernel, so it does
    not depend on their pins. Each item is the link type (`lib.BPF_LINK_TYPE_*`) and the open link,
    whose `pin` is None. `maps` returns the maps that count as a program's.

    Raises:
        KernelError: CAP_SYS_ADMIN is missing.
    """
    attached, _ = _attached(ifindex)
    wanted = maps(attached) if attached else frozenset()
    if wanted:
        yield from links_of(lambda program_id: bool(wanted & maps(program_id)))


def links_of(is_wanted: Callable[[int], bool]) -> Iterator[tuple[int, PinnedLink]]:
    """Yields the links whose program ids pass a test, as `related_links` does."""
    link_id = ffi.new("uint32_t *")
    while (rc := lib.bpf_link_get_next_id(link_id[0], link_id)) != -errno.ENOENT:
        checked("cannot list the BPF links", rc)
        fd = lib.bpf_link_get_fd_by_id(link_id[0])
        if -fd in (errno.ENOENT, errno.EAGAIN):  # The link is being destroyed or created.
            continue
        link = PinnedLink(None, checked("cannot list the BPF links", fd))
        with ExitStack() as unless_related:
            unless_related.callback(link.close)
            info = object_info(fd, "bpf_link_info", "list the BPF links")
            if is_wanted(info.prog_id):
                unless_related.pop_all()
                yield info.type, link


def attach_xdp(
    pin: Path | None,
    program_fd: int,
    ifindex: int,
    mode: str,
    hints: Mapping[int, str] = ATTACH_HINTS,
) -> PinnedLink:
    """Attaches an XDP program in the mode "native" or "skb".

    Args:
        pin: The pin that keeps the program attached after this process exits, or None for no pin.

    Raises:
        KernelError: The kernel or the driver rejected the program.
        HostError: Another XDP program is already attached.
    """
    flags = {"native": lib.XDP_FLAGS_DRV_MODE, "skb": lib.XDP_FLAGS_SKB_MODE}
    try:
        what = f"cannot attach XDP ({mode})"
        return PinnedLink.create(pin, program_fd, ifindex, lib.BPF_XDP, flags[mode], what, hints)
    except KernelError as error:
        if error.code in OCCUPIED_ERRNOS and attached_mode(ifindex):
            text = f"{error}; currently attached: {attached_names(ifindex)}"
            raise KernelError(text, error.code) from None
        raise


def attached_names(ifindex: int) -> str:
    """Returns the names of an interface's XDP programs, or "unknown" if libxdp cannot read them."""
    names = ffi.new("char[]", 256)
    lib.xg_attached_names(ifindex, names, len(names))
    return ffi.string(names).decode(errors="replace") or "unknown"


def _attached(ifindex: int) -> tuple[int, int]:
    """Returns the id and the XDP_ATTACHED_* mode of an interface's XDP program, or zeros."""
    found = default_options("bpf_xdp_query_opts")
    checked("cannot query the interface's XDP program", lib.bpf_xdp_query(ifindex, 0, found))
    return found.prog_id, found.attach_mode


def attached_mode(ifindex: int) -> str | None:
    """Returns the mode of an interface's XDP program ("native" or "skb"), or None without one."""
    return {1: "native", 2: "skb"}.get(_attached(ifindex)[1])


def attach_sockops(pin: Path, program_fd: int, cgroup: Path) -> PinnedLink:
    """Attaches a sockops program to a cgroup v2."""
    try:
        fd = os.open(cgroup, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise HostError(f"cgroup {cgroup}: {error.strerror}; set [dataplane] cgroup") from None
    try:
        what = f"cannot attach sockops to {cgroup}"
        return PinnedLink.create(
            pin, program_fd, fd, lib.BPF_CGROUP_SOCK_OPS, 0, what, SOCKOPS_HINTS
        )
    finally:
        os.close(fd)
