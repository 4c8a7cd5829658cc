# SPDX-License-Identifier: BSD-2-Clause
"""Finds the reason for a failure in the warnings that libbpf and libxdp wrote in this thread."""

from __future__ import annotations

import re
from typing import Final

from pyxdp_gossip.bpf.libxdp import ffi, lib

END_OF_LOG: Final = "-- END PROG LOAD LOG --"
# The verifier writes these statistics after its reason (print_verification_stats() in
# kernel/bpf/verifier.c).
STATISTICS: Final = ("processed ", "verification time ", "stack depth ")
# libbpf continues after these warnings, or only guesses at a cause.
INCIDENTAL: Final = re.compile(r"Retrying without BTF|RLIMIT_MEMLOCK|ulimit -l")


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
    lines = [one for one in log.splitlines() if one.strip() and not INCIDENTAL.search(one)]
    if has_log:
        reasons = [one for one in lines if not one.startswith((*STATISTICS, "libbpf: "))]
        if reasons and (program := re.search(r"prog '(\w+)'", rest)):
            return f"the kernel's verifier refused {program[1]}: {reasons[-1]}"
    return lines[0] if lines else ""
