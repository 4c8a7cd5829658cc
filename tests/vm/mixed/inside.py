# SPDX-License-Identifier: BSD-2-Clause
"""Adds the calls that the guest of a mixed POP needs to those of tests/vm/remote.py."""

import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

from pyxdp_gossip import RemoteNode
from tests.vm import remote
from tests.vm.mixed import server
from tests.vm.timeouts import TIMEOUT_S

OUTPUT = remote.FOLDER / "program.log"
_listeners: dict[tuple[str, int], socket.socket] = {}
_programs: list[subprocess.Popen[bytes]] = []


@remote.call
def set_clock(seconds):
    time.clock_settime(time.CLOCK_REALTIME, seconds)


@remote.call
def listen(host, address, port):
    _listeners[address, port] = server.listen(host, address, port)


@remote.call
def stop_listening(address, port):
    with _listeners.pop((address, port)) as listener:
        listener.shutdown(socket.SHUT_RD)


@remote.call
def serve_udp(host, address, port):
    server.serve_udp(host, address, port)


@remote.call
def owners(sessions):
    with RemoteNode(remote.CONFIG, timeout_s=TIMEOUT_S) as node:
        return [node.owner(session) for session in sessions]


@remote.call
def set_draining(is_draining):
    with RemoteNode(remote.CONFIG, timeout_s=TIMEOUT_S) as node:
        (node.drain if is_draining else node.undrain)()


@remote.call
def start_program(words, folder="."):
    with OUTPUT.open("wb") as log:
        argv = [sys.executable, "-u", *words]
        _programs.append(subprocess.Popen(argv, stdout=log, stderr=log, cwd=folder))


@remote.call
def program_output():
    assert _programs[-1].poll() is None, OUTPUT.read_text()
    return OUTPUT.read_text()


@remote.call
def signal_program(called):
    remote.send_signal(_programs[-1], called)


@remote.call
def stop_program():
    """Interrupts the program, even a stopped one, and returns its output."""
    program = _programs.pop()
    program.send_signal(signal.SIGINT)
    program.send_signal(signal.SIGCONT)
    program.wait(remote.WAIT_S)
    return OUTPUT.read_text()


@remote.call
def write(path, text):
    Path(path).write_text(text)


if __name__ == "__main__":
    remote.main()
