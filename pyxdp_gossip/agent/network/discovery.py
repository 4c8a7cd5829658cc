# SPDX-License-Identifier: BSD-2-Clause
"""Resolves the configured members and reads the member file, in a thread because DNS can block."""

from __future__ import annotations

import threading
from typing import Final, Self

from pyxdp_gossip.agent.problems import MEMBERS_INVALID, Faults
from pyxdp_gossip.config.member_source import MemberSource, ResolvedMembers

# An error quotes the wrong line, and all problems of a host must fit into one report.
REASON_MAX: Final = 200
POLL_INTERVAL_S: Final = 1.0
POLLS_PER_LOOKUP: Final = 30
"""The number of polls between two DNS lookups of a name.

The agent ignores the TTLs of the DNS records, and leaves caching to the system's resolver.
"""


class MemberDiscovery:
    """A context manager that polls for members in a background thread.

    That thread inherits the network namespace of the thread that enters the context.
    """

    def __init__(self, source: MemberSource) -> None:
        self._source = source
        self._latest: ResolvedMembers | None = None
        self._last_returned: ResolvedMembers | None = None
        self._ended = threading.Event()

    def __enter__(self) -> Self:
        if self._source.is_dynamic:
            threading.Thread(target=self._run, name="xg-members", daemon=True).start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._ended.set()  # The thread is not joined, because it may be blocked in the resolver.

    def poll(self) -> ResolvedMembers | None:
        """Returns the members if they have changed since the last call, and None otherwise."""
        latest = self._latest  # Read `_latest` only once: the thread may replace it at any time.
        if latest is self._last_returned:
            return None
        self._last_returned = latest
        return latest

    def problems(self) -> Faults:
        """Returns the current faults, by problem code."""
        reason = self._latest.file_error if self._latest else ""
        return MEMBERS_INVALID.faults(reason=reason[:REASON_MAX]) if reason else {}

    def _run(self) -> None:
        before, polls = None, 0
        while not self._ended.is_set():
            found = self._source.poll(refresh_names=polls % POLLS_PER_LOOKUP == 0)
            if found != before:
                before = self._latest = found
            polls += 1
            self._ended.wait(POLL_INTERVAL_S)
