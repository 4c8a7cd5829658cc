# SPDX-License-Identifier: BSD-2-Clause
"""Runs pyxdp-gossip commands as separate processes, using a fork server to save the import time."""

from __future__ import annotations

import ctypes
import functools
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from tools.paths import ROOT

PR_SET_CHILD_SUBREAPER: Final = 36
_libc = ctypes.CDLL(None, use_errno=True)


@functools.cache
def _server(_test_process: int) -> socket.socket:
    """Starts `command_server.py`, which exits when this process does, and returns its socket."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        subprocess.Popen(
            [sys.executable, "-m", "tests.kernel.command_server", str(theirs.fileno())],
            cwd=ROOT, pass_fds=[theirs.fileno()],
        )  # fmt: skip
    return ours


@contextmanager
def _adopting() -> Iterator[None]:
    """Makes this process a subreaper, so that orphaned descendants become its children."""
    assert _libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    try:
        yield
    finally:
        _libc.prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class Command(subprocess.Popen[str]):
    """A running pyxdp-gossip command. The fork server creates it as a child of this process.

    Args:
        words: the command-line arguments, without `pyxdp-gossip`.
        namespace: the network namespace to run in, or "" for the namespace of this process.
        environment: variables to add to the environment of this process.
        files: `stdout` and `stderr`, as for `subprocess.Popen`.
    """

    def __init__(
        self,
        *words: str,
        namespace: str = "",
        environment: Mapping[str, str] | None = None,
        **files: Any,
    ) -> None:
        whole_environment = {**os.environ, **(environment or {})}
        request = {"words": words, "environment": whole_environment, "namespace": namespace}
        self._request = json.dumps(request).encode()
        super().__init__(["pyxdp-gossip", *words], stdin=subprocess.DEVNULL, text=True, **files)

    def _execute_child(self, *arguments: Any) -> None:
        """Replaces Popen's fork and exec. It expects the arguments of Python 3.11 and later."""
        pipes = arguments[10:16]
        standard_files = [
            own if given == -1 else given
            for own, given in enumerate((pipes[0], pipes[3], pipes[5]))
        ]
        server = _server(os.getpid())
        with _adopting():
            socket.send_fds(server, [self._request], standard_files)
            self.pid = int(server.recv(32))
            assert server.recv(32) == b"adopted"
        self._child_created = True
        self._close_pipe_fds(*pipes)


def start_command(
    *words: str,
    namespace: str = "",
    through: tuple[str, ...] = (),
    environment: Mapping[str, str] | None = None,
    **files: Any,
) -> subprocess.Popen[str]:
    """Starts a command from the fork server, or by a normal exec if `through` names a wrapper."""
    if not through:
        return Command(*words, namespace=namespace, environment=environment, **files)
    prefix = ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
    return subprocess.Popen(
        [*prefix, *through, sys.executable, "-m", "pyxdp_gossip", *words],
        cwd=ROOT, env={**os.environ, **(environment or {})},
        stdin=subprocess.DEVNULL, text=True, **files,
    )  # fmt: skip


def run_command(*words: str, **how: Any) -> subprocess.CompletedProcess[str]:
    """Runs a command to completion, and returns its exit status and output."""
    pipe = subprocess.PIPE
    with start_command(*words, **how, stdout=pipe, stderr=pipe) as process:
        stdout, stderr = process.communicate()
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)
