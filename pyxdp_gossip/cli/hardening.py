# SPDX-License-Identifier: BSD-2-Clause
"""Keeps secrets out of core dumps and of files that others can read, and drops capabilities."""

from __future__ import annotations

import ctypes
import os
import stat
import sys
from collections.abc import Collection
from typing import Final

import click

from pyxdp_gossip.errors import HostError

OTHERS = stat.S_IRWXG | stat.S_IRWXO


def make_stdout_private() -> None:
    """Removes group and other permissions from the file to which standard output is redirected.

    A shell creates that file world-readable. Call this function before printing anything.
    """
    try:
        descriptor = sys.stdout.fileno()
        mode = os.fstat(descriptor).st_mode
    except (OSError, ValueError):  # Standard output is closed, or a test has replaced it.
        return
    if not stat.S_ISREG(mode) or not mode & OTHERS:
        return
    try:
        os.fchmod(descriptor, stat.S_IMODE(mode) & ~OTHERS)
    except OSError as error:  # Another user owns the file, or its file system has no modes.
        reason = error.strerror
        click.echo(
            f"the output file contains secrets, but cannot be made private: {reason}", err=True
        )


PR_SET_DUMPABLE, PR_SET_NO_NEW_PRIVS = 4, 38  # linux/prctl.h


def disable_core_dumps() -> None:
    """Prevents this process from writing a core dump, or passing one to a crash handler.

    `ulimit -c 0` is not enough, because the kernel ignores that limit when it pipes the dump to a
    crash handler (core(5)). Root can still read this process's memory.
    """
    ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 0, 0, 0, 0)


CAP_SYS_ADMIN: Final = 21
CAPABILITY_VERSION: Final = 0x20080522  # _LINUX_CAPABILITY_VERSION_3


def drop_capabilities(numbers: Collection[int]) -> bool:
    """Drops capabilities from the calling thread, and from all that it starts later.

    Other threads keep them (capabilities(7)). Root would get them back by executing a program, so
    the thread also sets no_new_privs.

    Returns:
        Whether the thread had any of them.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    header = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0)
    # The effective, permitted and inheritable sets of capabilities 0 to 31, and then of 32 to 63.
    sets = (ctypes.c_uint32 * 3 * 2)()
    failed = libc.capget(header, sets)
    before = bytes(sets)
    for number in numbers:
        half = sets[number // 32]
        half[:] = [bits & ~(1 << number % 32) for bits in half]
    if failed or libc.capset(header, sets) or libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
        raise HostError(f"cannot drop capabilities: {os.strerror(ctypes.get_errno())}")
    return bytes(sets) != before
