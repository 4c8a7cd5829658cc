# SPDX-License-Identifier: BSD-2-Clause
"""Implements systemd's notification protocol, which other service managers also support."""

from __future__ import annotations

import os
import socket
import time
from typing import Final

from pyxdp_gossip.agent.log.adapter import Logger

STATUS_INTERVAL_S: Final = 5.0
SEND_TIMEOUT_S: Final = 1.0  # This limits the wait for a manager that does not read its socket.


class ServiceManager:
    """Sends notifications to the service manager, if it has set NOTIFY_SOCKET.

    Args:
        log: The agent's logger, from `log_of()`.

    Source: sd_notify(3), sd_watchdog_enabled(3). A leading `@` in NOTIFY_SOCKET denotes a socket in
    the abstract namespace.
    """

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._status = ""
        watchdog = os.environ.get("WATCHDOG_USEC", "")
        is_ours = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._has_watchdog = watchdog.isdigit() and is_ours
        self._interval_s = (
            min(int(watchdog) / 2e6, STATUS_INTERVAL_S) if self._has_watchdog else STATUS_INTERVAL_S
        )
        self._keep_alive_at = 0.0

    def notify(self, *states: str) -> None:
        """Sends state assignments such as READY=1 in one datagram."""
        address = os.environ.get("NOTIFY_SOCKET")
        if not address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.settimeout(SEND_TIMEOUT_S)
                to = "\0" + address[1:] if address[0] == "@" else address
                sock.sendto("\n".join(states).encode(), to)
        except OSError as error:
            reason = error.strerror or "the service manager is not reading its notification socket"
            self._log.warning("NOTIFY_SOCKET takes nothing", socket=address, reason=reason)

    def reloading(self) -> None:
        """Reports that a reload has begun. A later READY=1 reports that it has finished."""
        self.notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")

    def is_due(self, now: float) -> bool:
        """Returns True once per interval, when `keep_alive()` is due. `now` is in seconds."""
        is_due = "NOTIFY_SOCKET" in os.environ and now - self._keep_alive_at >= self._interval_s
        self._keep_alive_at = now if is_due else self._keep_alive_at
        return is_due

    def keep_alive(self, status: str) -> None:
        """Feeds the watchdog, and sends the text for `systemctl status` if it has changed."""
        if self._has_watchdog:
            self.notify("WATCHDOG=1")
        if status != self._status:
            self._status = status
            self.notify(f"STATUS={status}")
