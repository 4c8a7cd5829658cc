# SPDX-License-Identifier: BSD-2-Clause
"""Runs a command with a seccomp filter that refuses the sockets of one address family.

The error is that of ipv6.disable=1, and of systemd's RestrictAddressFamilies=.

Usage: `python -m tests.kernel.without_family NUMBER COMMAND...`
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import struct
import sys
from typing import Final

SOCKET: Final = {"x86_64": 41, "aarch64": 198}[platform.machine()]
PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 22, 2
ALLOW, ERRNO = 0x7FFF0000, 0x00050000
LOAD, IF_EQUAL, RETURN = 0x20, 0x15, 0x06
# In struct seccomp_data, the system call number is at offset 0 and the first argument at offset 16.
# Source: seccomp(2).
FILTER: Final = (
    (LOAD, 0, 0, 0), (IF_EQUAL, 0, 3, SOCKET),
    (LOAD, 0, 0, 16), (IF_EQUAL, 0, 1, int(sys.argv[1])),
    (RETURN, 0, 0, ERRNO | errno.EAFNOSUPPORT), (RETURN, 0, 0, ALLOW),
)  # fmt: skip

if __name__ == "__main__":
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *row) for row in FILTER))
    program = struct.pack("@HP", len(FILTER), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program, 0, 0) != 0:
        sys.exit(os.strerror(ctypes.get_errno()))
    os.execvp(sys.argv[2], sys.argv[2:])
