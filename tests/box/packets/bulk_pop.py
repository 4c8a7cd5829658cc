# SPDX-License-Identifier: BSD-2-Clause
"""Sets up two hosts with bulk servers and an MTU of 1500, and opens stray connections to them."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.processes import Process, is_listening
from tests.box.kept import KeepPop
from tests.box.packets import bulk
from tests.box.packets.bulk import READY, receive
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

OWNER, OTHER = 1, 2
MTU: Final = 1500
# Replaces eth0 with a macvlan above it. The timer lets the veth merge segments, as a NIC's
# interrupt moderation does.
STACK_DEVICES: Final = """
ip link set eth0 down
ip addr flush dev eth0
ip addr flush dev lo scope global
ip link set eth0 name low0 up
ip link add eth0 link low0 type macvlan mode passthru
ethtool -K low0 gro on
unshare -m sh -ec 'mount -t sysfs sysfs /sys; echo 50000 > /sys/class/net/low0/gro_flush_timeout'
"""
# A classic BPF filter that matches every packet, and so ends the chain before the agent's filter.
EARLIER_FILTER: Final = "tc filter add dev eth0 ingress prio 1 bpf bytecode '1,6 0 0 4294967295'"


def start_server(box: Box, host: int) -> Process:
    """Starts a host's bulk server for both VIPs."""
    argv = [sys.executable, bulk.__file__, names.VIP4, names.VIP6, str(names.VIP_PORT)]
    return box.start_on_host(host, "bulk", argv)


@pytest.fixture
def make_pop(keep_pop: KeepPop) -> Callable[..., RunningPop]:
    """Returns a factory for two hosts with bulk servers. Its keywords are `[dataplane]` keys."""

    def make(mode: str = AGENTS, **dataplane: Any) -> RunningPop:
        pop = keep_pop(mode, {"dataplane": dataplane}, hosts=2, proxy="none", mtu=MTU)
        servers = [start_server(pop.box, host) for host in pop.box.host_ids]
        for server in servers:
            wait_for(partial(is_listening, server.pid, names.VIP_PORT), "the server listens")
        return pop

    return make


def stray_connection(pop: RunningPop, family: int, kind: bytes) -> Connection:
    """Opens a connection to the owner's bulk server, and routes its packets to the other host."""
    pop.box.set_next_hops([OWNER])
    connection = Connection(pop.box, family).connect()
    connection.socket.sendall(kind)
    assert receive(connection.socket, len(READY)) == READY
    pop.wait_owner(session_of(connection.port, family), OWNER)
    pop.box.set_next_hops([OTHER])
    return connection
