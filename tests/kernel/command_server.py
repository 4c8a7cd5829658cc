# SPDX-License-Identifier: BSD-2-Clause
"""Implements a fork server that runs pyxdp-gossip commands with their modules already imported.

The imports take longer than most commands do. The client of this server is in `commands.py`.
"""

from __future__ import annotations

import gc
import json
import os
import socket
import sys
import threading
from typing import Final

import click

from pyxdp_gossip.cli import cli
from pyxdp_gossip.popbox.namespaces import enter
from tests.pool import lending

OFTEN_STARTED: Final = ("run", "doctor", "status", "keygen", "detach", "explain")
# The maximum size of a request to this server. Most of a request is the command's environment.
REQUEST_BYTES_MAX: Final = 1 << 17


def serve(requests: socket.socket) -> None:
    """Forks a process for each request. It returns only in that process, which runs the command.

    It forks twice. The intermediate process exits at once, so that the kernel reparents the
    command's process to the test process.
    """
    while True:
        request, standard_files, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not request:
            sys.exit()  # The test process has exited.
        parent = os.fork()
        if parent == 0:
            child = os.fork()
            if child:
                requests.send(b"%d" % child)
                os._exit(0)
            requests.close()
            prepare(standard_files, **json.loads(request))
            return
        os.waitpid(parent, 0)
        requests.send(b"adopted")
        for descriptor in standard_files:
            os.close(descriptor)


def prepare(
    standard_files: list[int], words: list[str], environment: dict[str, str], namespace: str
) -> None:
    """Sets this process up as if it had been started as `python -m pyxdp_gossip WORDS`."""
    for number, descriptor in enumerate(standard_files):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.environ.clear()
    os.environ.update(environment)
    if namespace:
        enter(namespace)
    sys.argv = ["pyxdp-gossip", *words]


if __name__ == "__main__":
    for name in OFTEN_STARTED:
        cli.get_command(click.Context(cli), name)
    lending.install()
    assert threading.active_count() == 1, "a thread would be missing in the forked processes"
    gc.freeze()  # Keeps the garbage collector from writing to pages that forked processes share.
    serve(socket.socket(fileno=int(sys.argv[1])))
    from pyxdp_gossip.__main__ import main

    main()
