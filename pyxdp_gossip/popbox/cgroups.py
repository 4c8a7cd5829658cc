# SPDX-License-Identifier: BSD-2-Clause
"""Starts and kills processes in cgroups (v2). Each host of a box has its own cgroup."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError

POLL_S = 0.005

ENTER = 'echo $$ > "$0/cgroup.procs" && exec "$@"'
"""A shell script that joins the cgroup before it executes the program, so that the program never
opens a socket outside the cgroup."""


def enter(cgroup: Path, argv: list[str]) -> list[str]:
    """Returns a command that enters a cgroup and then executes `argv` in the same process."""
    return ["sh", "-c", ENTER, str(cgroup), *argv]


def processes(cgroup: Path) -> list[int]:
    """Returns the process ids in a cgroup and its child cgroups, or [] if the cgroup is missing."""
    found: list[int] = []
    for procs in [cgroup / "cgroup.procs", *cgroup.glob("*/cgroup.procs")]:
        with suppress(OSError):
            found += [int(line) for line in procs.read_text().split()]
    return found


def kill(cgroup: Path) -> None:
    """Kills every process in a cgroup, and waits until the cgroup is empty.

    Raises:
        BoxError: Some processes were still running after PATIENCE_S.
    """
    deadline = time.monotonic() + PATIENCE_S
    while alive := [pid for pid in processes(cgroup) if not has_ended(pid)]:
        if time.monotonic() > deadline:
            raise BoxError(f"processes {alive} of {cgroup} did not exit")
        _kill_once(cgroup, alive)
        time.sleep(POLL_S)


def has_ended(pid: int) -> bool:
    """Returns whether a process is gone or is a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] in "ZX"
    except OSError:
        return True


def _kill_once(cgroup: Path, pids: list[int]) -> None:
    switch = cgroup / "cgroup.kill"
    # cgroup.kill exists since Linux 5.14. It is preferred because it also kills processes that are
    # being forked at that moment.
    if switch.exists():
        switch.write_text("1")
        return
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def remove(cgroup: Path) -> None:
    """Removes a cgroup and its direct children, and kills the processes that are still in them."""
    if not cgroup.is_dir():
        return
    deadline = time.monotonic() + PATIENCE_S
    for folder in [*(path for path in cgroup.iterdir() if path.is_dir()), cgroup]:
        while True:
            try:
                folder.rmdir()
                break
            except OSError as error:  # The cgroup is busy until its last process has been reaped.
                if time.monotonic() > deadline:
                    raise BoxError(f"cannot remove {folder}: {error.strerror}") from error
                kill(cgroup)  # A process that was just starting may have entered it late.
                time.sleep(POLL_S)
