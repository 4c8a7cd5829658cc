# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions of situations that affect agents. Without agents they have no effect."""

from __future__ import annotations

import base64
import os
import resource
import time
from pathlib import Path
from signal import Signals
from typing import Any, Final

from pyxdp_gossip.agent.dataplane.maps.pins import pinned_map
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import LEAVE, write_key_file
from tests.box.control import request
from tests.box.situations.runner.problems import NO_AGENT, SPLIT, causes
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage

FIRST_PORT: Final = 1000
MANY_SERVICES: Final = 4000
CRASHES: Final = 6
CRASH_PAUSE_S: Final = 1.0
"""The time for which a crashing agent runs before it is killed again.

By then it may have attached its programs, but it is unlikely to be synced.
"""
ROTATION_PAUSE_S: Final = 0.3
"""The delay between the key reloads of two hosts, during which their keys differ."""


def agents_killed(*hosts: int) -> Action:
    """Kills the hosts' agents with SIGKILL. Nothing restarts them."""

    @causes(*NO_AGENT)
    def act(stage: Stage) -> None:
        for host in hosts if stage.has_agents else ():
            stage.box.kill_agent(host)

    return act


def agents_signalled(number: Signals, *hosts: int) -> Action:
    """Sends the hosts' agents a signal that does not terminate them."""

    @causes(*NO_AGENT)
    def act(stage: Stage) -> None:
        for host in hosts if stage.has_agents else ():
            stage.box.agent(host).signal(number)

    return act


def agents_ended(number: Signals, *hosts: int) -> Action:
    """Stops the hosts' agents with a signal.

    After LEAVE they leave the POP, and no stray can be forwarded to their hosts. After SIGTERM,
    and after SIGHUP for an upgrade, their programs keep forwarding.
    """

    @causes(*NO_AGENT)
    def act(stage: Stage) -> None:
        if number == LEAVE:
            stage.excuse(*hosts)
        for host in hosts if stage.has_agents else ():
            stage.box.agent(host).stop(number)

    return act


def excuse_all_hosts(stage: Stage) -> None:
    """Allows all later resets in this play, because they would also happen without agents.

    It is used when a next hop has no agent or has found no peers. The kernel of that host resets
    the strays that the router sends to it.
    """
    stage.excuse(*stage.box.host_ids)


def agents_ready(*hosts: int) -> Action:
    """Starts the hosts' agents, and waits until they have joined."""

    def act(stage: Stage) -> None:
        stage.start_agents(hosts)

    return act


def agents_started(*hosts: int) -> Action:
    """Starts the hosts' agents, which join while the situation continues."""

    def act(stage: Stage) -> None:
        stage.spawn_agents(hosts)

    return act


def agents_started_again(*hosts: int) -> Action:
    """Restarts agents that have exited by themselves, as a service manager would."""

    def act(stage: Stage) -> None:
        for host in hosts if stage.has_agents else ():
            stage.box.agent(host).forget()
        stage.spawn_agents(hosts)

    return act


def host_drained(host: int) -> Action:
    """Drains a host, as `pyxdp-gossip drain` does."""

    def act(stage: Stage) -> None:
        if stage.has_agents:
            request(stage.box, host, "drain")

    return act


@causes("table_full")
def udp_maps_filled(stage: Stage) -> None:
    """Fills the hosts' LRU maps with random keys, to evict every UDP client and connection id."""
    for host in stage.box.host_ids if stage.has_agents else ():
        pins = Config.load(stage.box.agent(host).config).dataplane.pins
        for name in ("answered_clients", "answered_ids"):
            with pinned_map(pins, name) as lru:
                for _ in range(4 * lru.max_entries):
                    lru.update(os.urandom(lru.key_size), bytes(8))


def agent_out_of_memory(host: int) -> Action:
    """Denies the agent further memory, and then makes it load thousands of new services."""

    @causes(*NO_AGENT)
    def act(stage: Stage) -> None:
        agent = stage.box.agent(host)
        if agent.process is None:
            return
        resource.prlimit(agent.process.pid, resource.RLIMIT_AS, (0, 0))
        with agent.config.open("a") as file:
            for port in range(FIRST_PORT, FIRST_PORT + MANY_SERVICES):
                service = f'vip = "{names.VIP4}"\nport = {port}\nprotocol = "tcp"'
                file.write(f"[[service]]\n{service}\n")
        agent.signal(Signals.SIGUSR2)

    return act


def agent_crashes_again_and_again(host: int) -> Action:
    """Repeatedly restarts an agent, as a service manager would, and kills it while it joins."""

    @causes(*NO_AGENT)
    def act(stage: Stage) -> None:
        for _ in range(CRASHES if stage.has_agents else 0):
            stage.box.kill_agent(host)
            stage.spawn_agents([host])
            time.sleep(CRASH_PAUSE_S)

    return act


# ---- Settings, applied before the agents start ----


def setting(table: str, values: dict[str, Any], *hosts: int) -> Action:
    """Overrides values in one table of these hosts' configuration."""

    def act(stage: Stage) -> None:
        for host in hosts:
            stage.settings[host].setdefault(table, {}).update(values)

    return act


def unrecognized_host(host: int) -> Action:
    """Allows resets of a host's sessions, because its settings hide it from the other agents."""

    @causes(*SPLIT)
    def act(stage: Stage) -> None:
        stage.excuse(host)

    return act


def service_missing(host: int) -> Action:
    """Removes the IPv4 service from the configuration of the host's agent."""

    @causes("service_missing", "unowned_strays")
    def act(stage: Stage) -> None:
        stage.excuse(host)
        only = {"vip": names.VIP6, "port": names.VIP_PORT, "protocol": "tcp"}
        stage.settings[host]["service"] = [only]

    return act


def another_key(host: int) -> Action:
    """Gives the host a different key from the other hosts."""

    @causes("bad_seal", "unowned_strays")
    def act(stage: Stage) -> None:
        unrecognized_host(host)(stage)
        path = stage.box.folder / "another.key"
        write_key_file(path)
        setting("gossip", {"key_file": str(path)}, host)(stage)
        stage.announced_anyway.add(host)

    return act


# ---- Keys ----


@causes("keys_differ")
def key_rotated(stage: Stage) -> None:
    """Rotates the key as the README describes: adds a key, puts it first, drops the old key."""
    if not stage.has_agents:
        return
    path = stage.box.folder / "gossip.key"
    old = path.read_text()
    new = f"2 {base64.b64encode(os.urandom(32)).decode('ascii')}\n"
    for text in (old + new, new + old, new):
        _replace(path, text)
        for host in stage.box.host_ids:
            stage.box.agent(host).signal(Signals.SIGUSR2)
            time.sleep(ROTATION_PAUSE_S)


def _replace(path: Path, text: str) -> None:
    """Replaces a file atomically, so that an agent reads either the old or the new content."""
    draft = path.with_suffix(".new")
    descriptor = os.open(draft, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
    draft.replace(path)
