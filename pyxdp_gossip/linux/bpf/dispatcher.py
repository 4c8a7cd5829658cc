# SPDX-License-Identifier: BSD-2-Clause
"""Attaches an XDP program through libxdp's dispatcher, so that it can share an interface.

The dispatcher runs its programs in the order of their priority. Each program is an extension
(freplace) of one of the dispatcher's functions, and an attached extension cannot be swapped for a
new one. This module therefore attaches only a small *entry* program (`dispatcher_entry.bpf.o`),
which tail-calls the real program through a program array. Attaching and detaching the entry needs
libxdp. Replacing the real program only needs an update of the array.

Since Linux 6.13 and 6.12.25, an extension that changes packets or makes a tail call can only be
attached to a function that changes packets too (bpf_check_attach_target()). The dispatcher's
functions meet this requirement since libxdp 1.5.5.

While the priority is being changed, two entries are attached for a moment. A packet that the first
entry passes is then classified and counted again by the second.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Final, NamedTuple

from pyxdp_gossip.errors import SHORTAGES, HostError
from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.linux.bpf.failures import (
    HINTS,
    OCCUPIED_ERRNOS,
    checked,
    load_failure,
    messages,
    system_error,
)
from pyxdp_gossip.linux.bpf.libbpf import OBJECT_DIR, BpfObject, open_object, uses_map
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib

SECTION: Final = b"xdp"
PROGRAM: Final = b"xg_entry"
ARRAY: Final = b"dispatched"
DISPATCHER: Final = b"xdp_dispatcher"
# The value of XDP_PASS. After this action, the dispatcher calls the next program.
PASS: Final = 2
PINS: Final = mounts.BPFFS / "xdp"  # The folder in which libxdp pins its dispatchers.
DEFAULT_PRIORITY: Final = 50  # libxdp uses this priority for programs that specify none.
MODES: Final[Mapping[int, str]] = {lib.XDP_MODE_NATIVE: "native", lib.XDP_MODE_SKB: "skb"}
MODE_NUMBERS: Final = {mode: number for number, mode in MODES.items()}
ERROR_HINTS: Final = {code: HINTS[code] for code in (errno.EPERM, errno.ENOMEM)}
OLD_LIBRARY: Final = (
    "install libxdp 1.5.5 or newer, whose dispatcher accepts programs that change packets"
)
# The verifier's reason to refuse an extension for such a dispatcher (bpf_check_attach_target() in
# kernel/bpf/verifier.c, Linux 6.13 to 7.3).
PACKET_WRITE_REFUSED: Final = "changes packet data, while original does not"
# libxdp refuses a dispatcher whose XDP_DISPATCHER_VERSION is above its own. That version is 2 in
# libxdp 1.3.1 to 1.5.8, and 3 from 1.6.0 on (headers/xdp/prog_dispatcher.h).
NEWER_DISPATCHER: Final = (
    "the interface's dispatcher was loaded by a newer libxdp than the agent uses: install libxdp "
    "1.6.0 or newer (a wheel bundles its own copy)"
)
NO_PRIVILEGE: Final = (
    "libxdp's dispatcher needs CAP_SYS_ADMIN: run as root, or add it to CapabilityBoundingSet= of "
    "the agent's systemd unit"
)
NO_PROGRAM: Final = (
    "xdp-dispatcher.o is missing: install libxdp1 (Debian, Ubuntu) or libxdp (Fedora)"
)
NO_EXTENSIONS: Final = (
    "this kernel cannot load BPF program extensions: remove [dataplane] run_priority, and set "
    "[dataplane] next_program to the other XDP program's pin"
)


class AttachedEntry(NamedTuple):
    """The program id and the priority of an attached entry program."""

    program: int
    priority: int


class Support(NamedTuple):
    """Whether and how an entry program in the dispatcher can tail-call a program on this host.

    Attributes:
        obstacle: A remedy if the dispatcher cannot be used, or "".
        clears_attach_type: Whether the called program must be loaded without an attach type.
    """

    obstacle: str
    clears_attach_type: bool = False


@contextmanager
def _open_dispatcher(ifindex: int) -> Iterator[Any]:
    """Yields libxdp's handle of an interface's dispatcher, or None if there is no dispatcher.

    Raises:
        HostError: A dispatcher is attached but cannot be read. Either this libxdp is too old, or
            this process lacks CAP_SYS_ADMIN or a free descriptor.
    """
    lib.xg_capture_libxdp()
    found = lib.xdp_multiprog__get_from_ifindex(ifindex)
    if code := lib.libxdp_get_error(found):
        if -code == errno.EOPNOTSUPP:
            raise HostError(NEWER_DISPATCHER)
        if -code == errno.EPERM and any(PINS.glob(f"dispatch-{ifindex}-*")):
            raise HostError(NO_PRIVILEGE)
        if -code in SHORTAGES:
            raise HostError(f"cannot read the XDP dispatcher: {os.strerror(-code)}")
        yield None
        return
    try:
        yield None if lib.xdp_multiprog__is_legacy(found) else found
    finally:
        lib.xdp_multiprog__close(found)


def mode_on(ifindex: int) -> str | None:
    """Returns the mode of an interface's dispatcher ("native" or "skb"), or None if it has none."""
    with _open_dispatcher(ifindex) as found:
        return MODES.get(lib.xdp_multiprog__attach_mode(found)) if found else None


def entries(ifindex: int, array: int) -> list[AttachedEntry]:
    """Returns the entries in an interface's dispatcher that tail-call through the given array."""
    with _open_dispatcher(ifindex) as found:
        programs = []
        program = lib.xdp_multiprog__next_prog(ffi.NULL, found) if found else ffi.NULL
        while program != ffi.NULL:
            if uses_map(lib.xdp_program__fd(program), array):
                entry = AttachedEntry(
                    lib.xdp_program__id(program), lib.xdp_program__run_prio(program)
                )
                programs.append(entry)
            program = lib.xdp_multiprog__next_prog(program, found)
        return programs


@contextmanager
def _open_entry(array: int) -> Iterator[Any]:
    """Opens the BPF object of a new entry that tail-calls through an array, without loading it."""
    lib.xg_capture_libxdp()
    found = open_object(OBJECT_DIR / "dispatcher_entry.bpf.o")
    try:
        own_array = lib.bpf_object__find_map_by_name(found, ARRAY)
        checked("cannot reuse the program array", lib.bpf_map__reuse_fd(own_array, array))
        yield found
    finally:
        lib.bpf_object__close(found)


@contextmanager
def _closing(program: Any, what: str) -> Iterator[Any]:
    """Yields a libxdp program and then closes it. Raises HostError for an error pointer."""
    checked(what, lib.libxdp_get_error(program), {})
    try:
        yield program
    finally:
        lib.xdp_program__close(program)


def obstacle() -> str:
    """Returns a remedy if the dispatcher cannot be used on this host, or "" if it can."""
    return probe().obstacle


def probe() -> Support:
    """Loads libxdp's dispatcher, an entry program and a program for it to call. Attaches nothing.

    A tail call's target must have the attach type of its caller. Linux 7.3.8 takes an extension's
    attach type from the program that it extends (__bpf_prog_map_compatible() in kernel/bpf/core.c).
    Earlier kernels take none, or do not compare the types. Both changes were backported, so the
    probe tries both forms.
    """
    lib.xg_capture_messages()
    lib.xg_capture_libxdp()
    lib.xg_clear_message()
    found = lib.xdp_program__find_file(b"xdp-dispatcher.o", SECTION, ffi.NULL)
    if lib.libxdp_get_error(found):
        return Support(NO_PROGRAM)
    with _closing(found, "cannot open libxdp's dispatcher"):
        loaded = lib.xdp_program__bpf_obj(found)
        if lib.bpf_object__load(loaded) < 0:
            return Support(f"the kernel refuses libxdp's dispatcher ({load_failure(messages())})")
        main = lib.bpf_program__fd(lib.bpf_object__find_program_by_name(loaded, DISPATCHER))
        if not _try_extension(main, clears_attach_type=False):
            return Support("")
        return Support(_try_extension(main, clears_attach_type=True), clears_attach_type=True)


def _try_extension(dispatcher_fd: int, *, clears_attach_type: bool) -> str:
    """Loads an entry whose array holds a program. Returns a remedy if that fails, or else ""."""
    name = PROGRAM.decode()
    with ExitStack() as stack:
        # A second copy of the entry, as an ordinary XDP program, stands in for the real program.
        called = BpfObject("dispatcher_entry", no_attach_type=name if clears_attach_type else "")
        stack.enter_context(closing(called))
        array = checked("cannot create a program array", lib.xg_chain_to(called.program_fd(name)))
        stack.callback(os.close, array)
        entry = stack.enter_context(_open_entry(array))
        extension = lib.bpf_object__find_program_by_name(entry, PROGRAM)
        lib.bpf_program__set_type(extension, lib.BPF_PROG_TYPE_EXT)
        lib.bpf_program__set_expected_attach_type(extension, 0)
        if lib.bpf_program__set_attach_target(extension, dispatcher_fd, DISPATCHER) == -errno.EPERM:
            return NO_PRIVILEGE  # Reading the target's BTF types needs CAP_SYS_ADMIN.
        if lib.bpf_object__load(entry) == 0:
            return ""
    return OLD_LIBRARY if PACKET_WRITE_REFUSED in messages() else NO_EXTENSIONS


def attach(array: int, ifindex: int, mode: str, priority: int) -> None:
    """Adds an entry program to an interface's dispatcher, and creates the dispatcher if needed.

    Args:
        array: The descriptor of a program array. The entry tail-calls its first element.
        mode: "native" or "skb". It must match the mode of an existing dispatcher.
        priority: The run priority. Programs with a lower number run earlier.

    Raises:
        KernelError: The kernel, the driver or libxdp rejected the entry.
        HostError: The program that is already attached cannot share the interface.
    """
    with (
        _open_entry(array) as entry,
        _closing(
            lib.xdp_program__from_bpf_obj(entry, SECTION),
            "cannot open the entry program for libxdp's dispatcher",
        ) as program,
    ):
        lib.xdp_program__set_run_prio(program, priority)
        lib.xdp_program__set_chain_call_enabled(program, PASS, True)
        lib.xdp_program__set_xdp_frags_support(program, True)
        rc = lib.xdp_program__attach(program, ifindex, MODE_NUMBERS[mode], 0)
        what = f"cannot attach to libxdp's dispatcher ({mode})"
        # These errors mean that the interface is occupied by an older dispatcher, or by a program
        # that was attached without a dispatcher. libxdp's message has the details.
        if -rc in OCCUPIED_ERRNOS:
            raise HostError(str(system_error(what, -rc, {})))
        checked(what, rc, ERROR_HINTS)


def detach(program: int, ifindex: int) -> None:
    """Removes an entry from an interface's dispatcher. Removes an emptied dispatcher too.

    Args:
        program: The entry's program id.

    Raises:
        KernelError: libxdp failed to detach the entry.
    """
    lib.xg_capture_libxdp()
    lib.xg_clear_message()
    with _closing(
        lib.xdp_program__from_id(program), "cannot open the program in libxdp's dispatcher"
    ) as found:
        rc = lib.xdp_program__detach(found, ifindex, lib.XDP_MODE_UNSPEC, 0)
        checked("cannot detach from libxdp's dispatcher", rc, ERROR_HINTS)
