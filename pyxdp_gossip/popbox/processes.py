# SPDX-License-Identifier: BSD-2-Clause
"""Runs a long-lived process of the box in a namespace and a cgroup, and keeps its log."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from pyxdp_gossip.popbox import cgroups
from pyxdp_gossip.popbox.commands import environment, in_namespace
from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError

POLL_S = 0.01
LOG_LINES_SHOWN = 8
"""The number of lines at the end of a log that an error message quotes to show the reason."""
PACKAGE_PARENT = Path(__file__).resolve().parent.parent.parent


def python_command(*arguments: str) -> list[str]:
    """Returns a command that runs a module with this interpreter.

    `Process` adds this package's parent folder to PYTHONPATH, so that the module is found.
    """
    return [sys.executable, "-m", *arguments]


def keep_priority(pid: int) -> None:
    """Applies this process's nice value to the scheduler autogroup of the process `pid`.

    That process leads a new process session (setsid), and so has its own autogroup. The scheduler
    divides CPU time between autogroups by their own nice values, which start at 0 (sched(7)). The
    nice value that the process inherited would therefore have no effect outside its autogroup.
    """
    if niceness := os.getpriority(os.PRIO_PROCESS, 0):
        with suppress(OSError):  # The kernel has no autogroups, or the process has exited.
            Path(f"/proc/{pid}/autogroup").write_text(str(niceness))


class Process:
    """One child process.

    Its standard error is written to `log`. Its standard output is too, unless `piped` is set.
    """

    def __init__(
        self, name: str, argv: list[str], namespace: str, cgroup: Path, log: Path, *, piped: bool
    ) -> None:
        self.name = name
        self.log = log
        paths = [str(PACKAGE_PARENT), os.environ.get("PYTHONPATH", "")]
        with log.open("ab") as output:
            self.popen = subprocess.Popen(
                cgroups.enter(cgroup, [*in_namespace(namespace), *argv]),
                stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if piped else output,
                stderr=output,
                env={**environment(), "PYTHONPATH": os.pathsep.join(filter(None, paths))},
                start_new_session=True,  # Ctrl-C reaches only the parent, and not this child.
            )
        keep_priority(self.pid)

    @property
    def pid(self) -> int:
        return self.popen.pid

    def log_tail(self) -> str:
        """Returns the last lines of the log, joined into one line."""
        try:
            lines = self.log.read_text(errors="replace").splitlines()
        except OSError:
            return "no log"
        return " | ".join(lines[-LOG_LINES_SHOWN:]) or "empty log"

    def wait_until(
        self, ready: Callable[[], bool], what: str, timeout_s: float = PATIENCE_S
    ) -> None:
        """Polls until `ready` returns true.

        Raises:
            BoxError: The process exited, or the timeout expired. The message quotes the log's tail.
        """
        deadline = time.monotonic() + timeout_s
        while not ready():
            status = self.popen.poll()
            if status is not None:
                raise BoxError(f"{self.name} exited with status {status}: {self.log_tail()}")
            if time.monotonic() > deadline:
                raise BoxError(
                    f"{self.name}: timed out after {timeout_s:g} s waiting for {what}: "
                    f"{self.log_tail()}"
                )
            time.sleep(POLL_S)

    def send(self, number: signal.Signals) -> None:
        self.popen.send_signal(number)

    def freeze(self) -> None:
        """Sends SIGSTOP, and waits until every thread has stopped.

        One thread receives the signal and stops the others. They keep running for as long as it
        waits in the kernel, for example for the RTNL lock.
        """
        self.send(signal.SIGSTOP)
        if self.popen.returncode is None:
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def stop(self, number: signal.Signals, timeout_s: float = PATIENCE_S) -> int:
        """Sends a signal, waits for the process to exit, and returns its exit status.

        The status is negative if a signal killed the process.
        """
        self.send(number)
        try:
            return self.popen.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise BoxError(
                f"{self.name}: still running {timeout_s:g} s after {number.name}: {self.log_tail()}"
            ) from None

    def reap(self) -> None:
        """Kills the process if it is still running, waits for it, and closes its pipes."""
        self.popen.kill()
        self.popen.wait()
        for pipe in (self.popen.stdin, self.popen.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):  # Input for the killed process was still buffered.
                    pipe.close()


def is_listening(pid: int, port: int) -> bool:
    """Returns whether a process's network namespace has a TCP listener on this port."""
    for family in ("tcp", "tcp6"):
        try:
            lines = Path(f"/proc/{pid}/net/{family}").read_text().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            if fields[3] == "0A" and int(fields[1].rpartition(":")[2], 16) == port:
                return True
    return False
