# SPDX-License-Identifier: BSD-2-Clause
"""Runs pyxdp-gossip in a box, with or without agents, and lets tests inspect and alter it."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager

from pyxdp_gossip._native import LINGER
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.changes import ChangeSource
from pyxdp_gossip.popbox.crowd import Crowd, Tally
from pyxdp_gossip.popbox.observer import Observed
from pyxdp_gossip.popbox.processes import Process
from pyxdp_gossip.session import Session
from tests.box.host_maps import HostMaps, session_key
from tests.box.reusable_box import ReusableBox
from tests.box.static_host import attach_static_host
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

NO_AGENT, AGENTS = "no agent", "agents"


class RunningPop:
    """A box together with its hosts' BPF maps.

    In mode AGENTS, each host runs an agent with `settings`. In mode NO_AGENT, the programs are
    attached with empty tables.
    """

    def __init__(self, box: Box, mode: str, settings: Settings | None = None) -> None:
        self.box = box
        self.mode = mode
        self.settings = settings
        self._maps: dict[int, HostMaps] = {}
        self._mapped_by: dict[int, Process | None] = {}
        self._before: dict[int, dict[str, int]] = {}
        if mode == NO_AGENT:
            for host in box.host_ids:
                attach_static_host(box, host)
        else:
            box.start_agents(settings=settings)
        self._configured = {host: self._configuration(host) for host in box.host_ids}

    def close(self) -> None:
        for host in self.box.host_ids:
            self.reopen(host)

    def _configuration(self, host: int) -> str:
        config = self.box.agent(host).config
        return config.read_text() if config.exists() else ""

    def start_agent(self, host: int) -> None:
        """Restarts a host's agent with the original settings."""
        self.box.start_agent(host, self.settings)
        self.reopen(host)

    def restore(self) -> None:
        """Restores the initial state for the next test.

        Raises:
            HostError, AssertionError: The POP cannot be restored, and must be rebuilt.
        """
        box = self.box
        assert isinstance(box, ReusableBox)
        assert self.mode == AGENTS or not box.dead_hosts, "the programs of a dead host are gone"
        for host in box.live_hosts():
            if box.agent(host).process is not None:
                box.thaw_agent(host)
        box.restore()
        if self.mode == AGENTS:
            changed = [host for host in box.host_ids if not self._runs_unchanged(host)]
            for host in changed:
                if box.agent(host).process is not None:
                    box.stop_agent(host)
            box.start_agents(changed, self.settings)
            box.wait_formed()
        for host in box.host_ids:
            if self._mapped_by.get(host) is not box.agent(host).process:
                self.reopen(host)
            self._before[self.maps(host).counters_id] = self.maps(host).counters()
            if self.mode == AGENTS:
                os.truncate(box.agent(host).log, 0)

    def _runs_unchanged(self, host: int) -> bool:
        process = self.box.agent(host).process
        runs = process is not None and process.popen.poll() is None
        return runs and self._configuration(host) == self._configured[host]

    def maps(self, host: int) -> HostMaps:
        """Returns a host's maps, which are cached. Call `reopen` after restarting its agent."""
        if host not in self._maps:
            self._maps[host] = HostMaps(self.box, host)
            self._mapped_by[host] = self.box.agent(host).process
        return self._maps[host]

    def reopen(self, host: int) -> None:
        """Closes a host's cached maps, so that `maps` opens those of the current program."""
        if host in self._maps:
            self._maps.pop(host).close()

    def count(self, host: int, *counters: str) -> int:
        """Returns the sum of the named counters of a host since the start of the test."""
        maps = self.maps(host)
        counted, before = maps.counters(), self._before.get(maps.counters_id, {})
        return sum(counted[name] - before.get(name, 0) for name in counters)

    def count_all(self, *counters: str) -> int:
        """Returns the sum of the named counters of all live hosts since the start of the test."""
        return sum(self.count(host, *counters) for host in self.box.live_hosts())

    def owners(self, session: Session) -> set[int | None]:
        """Returns the session's owners in the live hosts' tables, with None for a missing entry."""
        entries = [self.maps(host).entry(session) for host in self.box.live_hosts()]
        return {None if entry is None else entry.owner for entry in entries}

    def wait_owner(self, session: Session, owner: int | None) -> None:
        """Waits until all tables name this owner. Without agents it returns at once."""
        if self.mode == AGENTS:
            wait_for(lambda: self.owners(session) == {owner}, f"all tables say {owner}")

    def ask_until_healed(self, connection: Connection, session: Session, owner: int) -> None:
        """Sends requests until all tables name this owner.

        One request may not be enough, because the XDP program reports a flow to its agent at most
        ten times a second.
        """

        def healed() -> bool:
            assert connection.ask() == owner
            return self.owners(session) == {owner}

        wait_for(healed, f"all tables say {owner}")

    def wait_lingering(self, session: Session) -> None:
        """Waits until all tables show the session as lingering for its last packets."""

        def lingers() -> bool:
            entries = [self.maps(host).entry(session) for host in self.box.live_hosts()]
            return all(entry is not None and entry.flags == LINGER for entry in entries)

        if self.mode == AGENTS:
            wait_for(lingers, "all tables say that it lingers")

    def confine_cookie(self, session: Session, issuer: int) -> None:
        """Keeps the other hosts from accepting a SYN cookie, as if each had a secret of its own.

        If another session occupies a connection's slot, the XDP program relies on the cookie,
        whatever `tcp_syncookies` is. The box's hosts share one secret, so the slot is emptied on
        the other hosts. tests/vm/pair has hosts with separate secrets.
        """
        for host in set(self.box.live_hosts()) - {issuer}:
            self.maps(host).clear_syn(session)

    def set_wrong_owner(self, host: int, session: Session, owner: int) -> None:
        """Overwrites the session's owner in one host's table."""
        key = session_key(session)
        self.maps(host).tamper(session.family, lambda table: table.put(key, owner))

    def forget(self, host: int, session: Session) -> None:
        """Removes a session from one host's table."""
        key, found = session_key(session), []
        self.maps(host).tamper(session.family, lambda table: found.append(table.remove(key)))
        assert found == [True]


def change_hops(box: Box, changes: int, seed: int, crowd: Crowd) -> None:
    """Makes disruptive changes to the next hops, and waits for client traffic after each."""
    source = ChangeSource(box.live_hosts(), seed)
    for _ in range(changes):
        change = source.draw()
        box.set_next_hops(change.hosts, change.kind)
        crowd.wait_report()
        crowd.wait_report()


def assert_nothing_broke(result: Tally) -> None:
    assert (result.broken, result.wrong_bytes) == (0, 0), result


@contextmanager
def nothing_misdelivered(box: Box) -> Iterator[None]:
    """Asserts that no host replies for another host's session, or resets a live session."""
    before = box.observed()
    yield
    seen: Observed = box.observed() - before
    resets = seen.resets - seen.late_resets
    assert (seen.misdelivered, resets, seen.flows_full) == (0, 0, 0), seen
    assert seen.packets > 0, "the observer saw nothing"


def wait_udp_replicated(box: Box) -> None:
    """Waits until all tables have a session of the first service for each client's UDP socket."""
    sockets = box.run_in(box.client_namespace(1), ["ss", "-Huan4"]).splitlines()
    sessions = [session_of(int(line.split()[3].rpartition(":")[2])) for line in sockets]
    assert sessions
    for host in box.host_ids:
        with closing(HostMaps(box, host)) as maps:
            wait_for(lambda: all(map(maps.entry, sessions)), f"the sessions at host {host}")
