# SPDX-License-Identifier: BSD-2-Clause
"""Defines the fixtures that the kernel tests share.

They provide network namespaces, a host's data path in one of them, and a live TCP connection to
that host. The namespaces are removed after the test, even if it fails.
"""

from __future__ import annotations

import itertools
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.kernel.agent_host import AgentHost, agent_host
from tests.kernel.dataplane_fixture import (
    OUTSIDE,
    HostUnderTest,
    Pair,
    host_under_test,
    make_pair,
    own_namespaces,
)
from tests.kernel.live_connection import Connection, HalfOpen, connected
from tests.kernel.namespaces import Namespace, connect

# pytest shows the values of a failed `assert` only in the modules that it rewrites.
pytest.register_assert_rewrite(
    "tests.kernel.xdp.golden_check", "tests.kernel.xdp.socket_state_cases"
)

# The client ports for live connections. The golden session table uses none of these ports.
_live_ports = itertools.count(45000)


def _remove_stale_namespaces() -> None:
    """Removes the namespaces that killed test runs left behind, found by their dead process ids."""
    for name in os.listdir("/run/netns") if os.path.isdir("/run/netns") else ():
        found = re.fullmatch(r"xgt(\d+)-.*", name)
        if found and not os.path.exists(f"/proc/{found[1]}"):
            subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)


@pytest.fixture
def netns() -> Iterator[Callable[[str], Namespace]]:
    """Yields a function that creates namespaces. They are all removed after the test."""
    _remove_stale_namespaces()
    with own_namespaces() as make:
        yield make


@pytest.fixture
def veth() -> Callable[[Namespace, str, Namespace, str], None]:
    """Provides `connect`, which creates a veth pair, as a fixture."""
    return connect


# ---- Fixtures for a data path ----


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    """Yields the host's namespace and the client's namespace."""
    with own_namespaces() as make:
        yield make_pair(make, connect)


@pytest.fixture(scope="module")
def host(pair: Pair) -> Iterator[HostUnderTest]:
    """Yields the host's data path. It is not attached, so only BPF test runs reach it."""
    with host_under_test(pair[0]) as made:
        made.set_flood()
        yield made


@pytest.fixture
def live(pair: Pair, family: int) -> Iterator[Connection]:
    """Yields an established TCP connection."""
    with connected(pair, family, next(_live_ports)) as connection:
        yield connection


@pytest.fixture
def half_open(pair: Pair, family: int) -> Iterator[HalfOpen]:
    """Yields a half-open connection that has a request socket (SYN cookies are off)."""
    pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=0")
    handshake = HalfOpen(pair, family, next(_live_ports))
    yield handshake
    handshake.close()


@pytest.fixture
def working(
    netns: Callable[[str], Namespace], veth: Callable[..., None]
) -> Iterator[HostUnderTest]:
    """Yields an attached data path that the test may stop and restart."""
    inside, outside = make_pair(netns, veth)
    outside.ip(f"link set {OUTSIDE} down")  # The program must see only the test's frames.
    with host_under_test(inside) as made:
        made.set_flood()
        inside.run(made.plane.attach_packets)
        try:
            yield made
        finally:
            # Adopt whatever the last data path left attached, so that it is detached too.
            inside.run(made.plane.adopt_predecessor)


# ---- Fixtures for an agent ----


@pytest.fixture
def far(netns: Callable[[str], Namespace]) -> Namespace:
    """Returns the namespace that holds the veth peer of an agent's interface."""
    return netns("r")


@pytest.fixture
def lone_agent(
    netns: Callable[[str], Namespace], far: Namespace, tmp_path: Path
) -> Iterator[AgentHost]:
    """Yields a host for running an agent. There is no other host on its link."""
    with agent_host(netns("a"), tmp_path) as made:
        made.connect(far)
        yield made
