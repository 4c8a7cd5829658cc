# SPDX-License-Identifier: BSD-2-Clause
"""Turns a failure of libbpf or libxdp into one line, with its reason and a hint."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Mapping
from typing import Final

from pyxdp_gossip.errors import KernelError
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.bpf.privileges import lacks_perfmon

OTHER_PROGRAM: Final = (
    "another XDP program is attached. If it belongs to another agent, stop that agent. Otherwise "
    "detach the program with `ip link set dev IF xdp off`, `xdpgeneric off` or `bpftool link "
    "detach id ID`. To run both programs, load the other program with `xdp-loader`, or set "
    "[dataplane] next_program to the path where it is pinned"
)

# Maps each errno of the bpf() system call to a hint for the operator.
HINTS: Final[Mapping[int, str]] = {
    errno.EPERM: "needs CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON: run as root",
    errno.EACCES: "the kernel's verifier refused the program",
    errno.ENOMEM: "out of memory: make the session table smaller ([table] sessions_v4)",
    errno.E2BIG: "the map is too large: make the session table smaller ([table] sessions_v4)",
    errno.EBADF: "not a cgroup v2 folder: set [dataplane] cgroup",
    errno.EOPNOTSUPP: 'the driver has no native XDP: set [dataplane] mode = "skb"',
    errno.EBUSY: OTHER_PROGRAM,
    errno.EEXIST: OTHER_PROGRAM,
    errno.ERANGE: "the MTU is too large for native XDP, or the driver has too few queues",
    errno.EMFILE: "raise LimitNOFILE= of the service, or `ulimit -n`",
    errno.ENOSYS: "this kernel was built without BPF (CONFIG_BPF_SYSCALL)",
}
# A missing privilege would already have failed the load of a sockops program. EPERM on attach
# therefore has another cause, and gets its own hint.
SOCKOPS_HINTS: Final[Mapping[int, str]] = {
    **HINTS,
    errno.EPERM: "another tool's sockops program is attached exclusively to this cgroup or a "
    "parent: find that program with `bpftool cgroup tree`, then detach it, or reattach it with the "
    "flag `multi`",
}

ATTACH_HINTS: Final[Mapping[int, str]] = {
    **HINTS,
    errno.ENOMEM: "out of memory, or the driver has too few queues",
}

LOAD_HINTS: Final[Mapping[int, str]] = {
    code: HINTS[code] for code in (errno.EPERM, errno.ENOMEM, errno.EMFILE, errno.ENOSYS)
}
LOCKDOWN_HINT: Final = "the program reads kernel memory, which lockdown=confidentiality forbids"
PERFMON_HINT: Final = "this process lacks CAP_PERFMON: grant that capability, or run as root"

# The kernel returns these errors if another XDP program is attached. A busy driver may return the
# same errors.
OCCUPIED_ERRNOS: Final = frozenset((errno.EBUSY, errno.EEXIST))

END_OF_LOG: Final = "-- END PROG LOAD LOG --"
# The verifier writes these statistics after its reason (print_verification_stats() in
# kernel/bpf/verifier.c).
STATISTICS: Final = ("processed ", "verification time ", "stack depth ")
# libbpf continues after these warnings, or only guesses at a cause.
INCIDENTAL: Final = re.compile(r"Retrying without BTF|RLIMIT_MEMLOCK|ulimit -l")


def system_error(what: str, code: int, hints: Mapping[int, str] = HINTS) -> KernelError:
    """Builds a one-line error with the failed operation, the errno's text and a hint.

    Args:
        code: A positive errno.
        hints: Maps an errno to its hint. Callers extend HINTS with hints for their operation.
    """
    detail = hints.get(code) or last_message()
    text = f"{what}: {os.strerror(code)}" + (f" ({detail})" if detail else "")
    return KernelError(text, code)


def checked(what: str, rc: int, hints: Mapping[int, str] = HINTS) -> int:
    """Returns `rc`, or raises HostError if it is negative (libbpf returns -errno)."""
    if rc < 0:
        raise system_error(what, -rc if rc != -1 else ffi.errno, hints)
    return rc


def load_error(file: str, code: int, *, is_locked_down: bool) -> KernelError:
    """Builds the error for a failed load, with the verifier's or libbpf's reason and a hint."""
    reason, hint = load_failure(messages()), LOAD_HINTS.get(code, "")
    if code == errno.E2BIG and "verifier" not in reason:
        hint = HINTS[code]
    elif not hint and lacks_perfmon():  # Without that capability, the probe for lockdown fails too.
        hint = PERFMON_HINT
    elif code == errno.EINVAL and is_locked_down:
        hint = LOCKDOWN_HINT
    return system_error(
        f"cannot load {file}", code, {code: "; ".join(filter(None, (reason, hint)))}
    )


def messages() -> str:
    """Returns the latest warnings since `xg_clear_message()`, each cut to its last kilobyte."""
    text: bytes = ffi.string(lib.xg_messages())
    return text.decode(errors="replace")


def last_message() -> str:
    """Returns the last line of the warnings, or ""."""
    return messages().strip().rpartition("\n")[2]


def load_failure(warnings: str) -> str:
    """Returns the line of libbpf's warnings that explains why an object was not loaded, or "".

    That is the verifier's last line, if it wrote a log. Otherwise it is libbpf's first warning,
    because each of libbpf's callers adds a less specific one.
    """
    log, has_log, rest = warnings.partition(END_OF_LOG)
    lines = [line for line in log.splitlines() if line.strip() and not INCIDENTAL.search(line)]
    if has_log:
        reasons = [line for line in lines if not line.startswith((*STATISTICS, "libbpf: "))]
        if reasons and (program := re.search(r"prog '(\w+)'", rest)):
            return f"the kernel's verifier refused {program[1]}: {reasons[-1]}"
    return lines[0] if lines else ""
