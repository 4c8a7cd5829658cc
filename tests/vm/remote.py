# SPDX-License-Identifier: BSD-2-Clause
"""Serves remote procedure calls inside a guest of the pair, for the tests that run outside it.

Each request and each reply is one line of JSON. The agent runs as a separate process, as an
operator would start it. The TCP server runs in threads of this process.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import termios
import threading
import time
import traceback
import tty
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TextIO

from tests.vm.kernel_log import KernelLog

PORT: Final = os.environ.get("XG_GUEST_PORT", "")
FOLDER: Final = Path("/run")
CONFIG, READY, LOG = FOLDER / "pop.toml", FOLDER / "ready", FOLDER / "agent.log"
STATS: Final = FOLDER / "ready.stats.json"
DEVICE: Final = "xg0"
WAIT_S: Final = 600.0  # The timeout for operations inside the guest.
POLL_S: Final = 0.02
CHUNK: Final = 1 << 16
LENGTH: Final = struct.Struct("!I")

# linux/xdp_diag.h, linux/sock_diag.h
AF_XDP, SOCK_DIAG_BY_FAMILY, NETLINK_SOCK_DIAG = 44, 20, 4
XDP_SHOW = 1 << 0 | 1 << 2 | 1 << 4  # XDP_SHOW_INFO, XDP_SHOW_UMEM, XDP_SHOW_STATS
XDP_DIAG_INFO, XDP_DIAG_UMEM, XDP_DIAG_STATS = 1, 5, 9
XDP_DU_F_ZEROCOPY = 1
REQUEST: Final = struct.Struct("=BBHIIII")
MESSAGE_BYTES: Final = 16
STATS_NAMES: Final = (
    "rx_dropped", "rx_invalid", "rx_full", "fill_empty", "tx_invalid", "tx_empty",
)  # fmt: skip
NLM_F_REQUEST, NLM_F_DUMP, NLMSG_DONE = 1, 0x300, 3

CALLS: dict[str, Callable[..., Any]] = {}
_agents: list[subprocess.Popen[bytes]] = []


def call(function: Callable[..., Any]) -> Callable[..., Any]:
    """Registers a function, so that tests can call it remotely by its name."""
    CALLS[function.__name__] = function
    return function


@call
def run(words: list[str]) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
    return done.stdout


@call
def read(path: str) -> str:
    """Returns the text of a file."""
    return Path(path).read_text()


@call
def take_nic(mac: str) -> None:
    """Renames the NIC with this MAC address to DEVICE."""
    for path in Path("/sys/class/net").glob("*/address"):
        if path.read_text().strip() == mac:
            run(["ip", "link", "set", path.parent.name, "name", DEVICE])


# ---- The agent ----


@call
def configure(config: str, key: str) -> str:
    """Writes the agent's configuration and key, and returns the configuration's path."""
    CONFIG.write_text(config)
    key_file = FOLDER / "gossip.key"
    key_file.touch(0o600)
    key_file.write_text(f"1 {base64.b64encode(bytes.fromhex(key)).decode()}\n")
    return str(CONFIG)


@call
def start_agent(config: str, key: str, prelude: str = "") -> None:
    """Starts the agent after the statements of `prelude`, without waiting. Call `ready` to wait."""
    configure(config, key)
    READY.unlink(missing_ok=True)
    main = f"""{prelude}
from tests.vm.timeouts import extend_timeouts; extend_timeouts()
import runpy; runpy.run_module("pyxdp_gossip", run_name="__main__")"""
    words = ["-c", main, "run", "--config", str(CONFIG), "--ready-file", str(READY)]
    with LOG.open("wb") as log:
        _agents.append(subprocess.Popen([sys.executable, *words], stdout=log, stderr=log))


def _until(condition: Callable[[], bool], what: str) -> None:
    limit = time.monotonic() + WAIT_S
    while not condition():
        if _agents and _agents[-1].poll() is not None:
            raise RuntimeError(f"the agent ended: {LOG.read_text()[-2000:]}")
        if time.monotonic() > limit:
            raise RuntimeError(f"waited {WAIT_S} s for {what}: {LOG.read_text()[-2000:]}")
        time.sleep(POLL_S)


@call
def ready() -> None:
    """Waits until the agent is synced."""
    _until(READY.exists, "the ready file")


@call
def counters() -> Any:
    """Sends SIGUSR1 to the agent, and returns the statistics that it writes."""
    STATS.unlink(missing_ok=True)
    _agents[-1].send_signal(signal.SIGUSR1)
    _until(STATS.exists, "the counters")
    return json.loads(STATS.read_text())


def send_signal(process: subprocess.Popen, called: str) -> None:
    """Sends a signal. After SIGSTOP, it waits until every thread has stopped."""
    process.send_signal(signal.Signals[called])
    if called == "SIGSTOP":
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


@call
def signal_agent(called: str) -> None:
    """Sends a signal, such as "SIGSTOP", to the agent."""
    send_signal(_agents[-1], called)


@call
def stop_agent(called: str = "SIGINT") -> list[str]:
    """Makes the agent leave, or sends another signal. Returns a line for each sign of a failure.

    These are the errors in its log, any output that is not a log line, and a nonzero exit status.
    """
    agent = _agents.pop()
    agent.send_signal(signal.Signals[called])
    status = agent.wait(WAIT_S)
    lines = LOG.read_text().splitlines()
    errors = [line for line in lines if "level=error" in line or not line.startswith("timestamp=")]
    return errors + ([f"status {status}"] if status else [])


@call
def agent_log() -> str:
    """Returns the agent's complete output."""
    return LOG.read_text()


# ---- A TCP server ----


@call
def serve(address: str, port: int) -> None:
    """Starts a TCP server that replies to each message with its SHA-256 digest."""
    listener = socket.create_server((address, port), backlog=128)
    threading.Thread(target=_accept, args=(listener,), daemon=True).start()


def _accept(listener: socket.socket) -> None:
    while True:
        connection, _ = listener.accept()
        threading.Thread(target=_answer, args=(connection,), daemon=True).start()


def _answer(connection: socket.socket) -> None:
    with connection, contextlib.suppress(OSError):
        while head := connection.recv(LENGTH.size, socket.MSG_WAITALL):
            [left] = LENGTH.unpack(head)
            digest = hashlib.sha256()
            while left and (got := connection.recv(min(left, CHUNK))):
                digest.update(got)
                left -= len(got)
            connection.sendall(digest.digest())


@call
def discard(address: str, port: int) -> None:
    """Starts a TCP server that reads each connection to its end, at the least possible cost."""
    listener = socket.create_server((address, port))

    def read_all() -> None:
        buffer = bytearray(1 << 20)
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                while connection.recv_into(buffer):
                    pass

    threading.Thread(target=read_all, daemon=True).start()


# ---- Kernel statistics ----


@call
def rx_queues() -> int:
    """Returns the number of the NIC's queues in use."""
    current = run(["ethtool", "-l", DEVICE]).partition("Current")[2]
    return int(current.partition("Combined:")[2].split()[0])


@call
def tx_queues() -> int:
    """Returns the number of the stack's TX queues, which excludes those added for XDP."""
    return len(list(Path("/sys/class/net", DEVICE, "queues").glob("tx-*")))


@call
def xdp_sockets() -> list[dict[str, Any]]:
    """Returns the queue, the zero-copy flag and the statistics of each AF_XDP socket."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as netlink:
        request = REQUEST.pack(AF_XDP, 0, 0, 0, XDP_SHOW, 0, 0)
        flags = NLM_F_REQUEST | NLM_F_DUMP
        head = struct.pack("=IHHII", 16 + len(request), SOCK_DIAG_BY_FAMILY, flags, 1, 0)
        netlink.send(head + request)
        found: list[dict[str, Any]] = []
        while True:
            data = netlink.recv(CHUNK)
            while data:
                length, kind = struct.unpack_from("=IH", data)
                if kind == NLMSG_DONE:
                    return sorted(found, key=lambda sock: int(sock["queue"]))
                if kind != SOCK_DIAG_BY_FAMILY:
                    raise RuntimeError(f"sock_diag says {data[:64].hex()}")
                found.append(_xdp_socket(data[16 + MESSAGE_BYTES : length]))
                data = data[length:]


def _xdp_socket(attributes: bytes) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    while attributes:
        length, kind = struct.unpack_from("=HH", attributes)
        value = attributes[4:length]
        if kind == XDP_DIAG_INFO:
            fields["queue"] = struct.unpack("=II", value)[1]
        elif kind == XDP_DIAG_UMEM:
            fields["zero_copy"] = bool(struct.unpack_from("=Q8I", value)[7] & XDP_DU_F_ZEROCOPY)
        elif kind == XDP_DIAG_STATS:
            counted = struct.unpack_from("=6Q", value)
            fields |= dict(zip(STATS_NAMES, counted, strict=True))
        attributes = attributes[(length + 3) & ~3 :]
    return fields


@call
def ethtool_statistics() -> dict[str, int]:
    """Returns the driver's counters, as `ethtool -S` prints them."""
    lines = run(["ethtool", "-S", DEVICE]).splitlines()
    pairs = [line.split(":") for line in lines if line[-1:].isdigit()]
    return {name.strip(): int(value) for name, value in pairs}


def main() -> None:
    """Serves requests from the serial port until the input ends."""
    log = KernelLog()
    CALLS["kernel_complaints"] = log.errors
    with open(PORT, "r+b", buffering=0) as raw:
        tty.setraw(raw, termios.TCSANOW)
    with open(PORT) as requests, open(PORT, "w") as replies:
        _send_message(replies, kind="ready")
        for line in requests:
            request = json.loads(line)
            try:
                value = CALLS[request["call"]](**request["arguments"])
                _send_message(replies, kind="answer", value=value)
            except Exception:
                _send_message(replies, kind="refused", why=traceback.format_exc())


def _send_message(port: TextIO, **what: Any) -> None:
    port.write(json.dumps(what) + "\n")
    port.flush()


if __name__ == "__main__":
    main()
