# SPDX-License-Identifier: BSD-2-Clause
"""Tests the effect of a configuration's short forms, and the commented lines that `init` writes."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing
from ipaddress import ip_network

import pytest
from prometheus_client import CollectorRegistry

from pyxdp_gossip.cli.export.server import MetricsServer
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.gossip import DEFAULT_GROUPS
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import PORT, VIPS, State
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.dataplane_fixture import host_under_test, make_pair, own_namespaces
from tests.kernel.host_commands import init
from tests.kernel.namespaces import Namespace, connect

GOSSIP = {"gossip": {"insecure": True}}


@pytest.mark.parametrize(("of_prefix", "of_vip"), [("observe", "on"), ("on", "observe")])
def test_xdp_program_prefers_a_single_vip_to_its_prefix(of_prefix: str, of_vip: str) -> None:
    service = {"port": PORT, "protocol": "tcp"}
    tables = [
        service | {"vip": str(VIPS[4]), "forward": of_vip},
        service | {"vip": str(ip_network((VIPS[4], 30), strict=False)), "forward": of_prefix},
    ]
    services = Config.from_dict(GOSSIP | {"service": tables}).services
    frames = [ethernet() / ip(4) / tcp(State.ABSENT) for _ in range(2)]
    frames[1]["IP"].dst = str(VIPS[4] + 1)
    with own_namespaces() as make, host_under_test(make_pair(make, connect)[0]) as host:
        before = host.plane.settings.services
        slots = {
            service: before.get(service, len(before) + at) for at, service in enumerate(services)
        }
        host.plane.change_services(slots)
        host.set_flood()
        host.set_agent(True)
        verdicts = [verdict.ending for verdict in host.run_all(list(map(bytes, frames)))]
    wanted = {"on": "miss_flooded", "observe": "observed_miss"}
    assert verdicts == [wanted[of_vip], wanted[of_prefix]]


@pytest.mark.parametrize(("v6only", "clients"), [(0, ["127.0.0.1", "::1"]), (1, ["127.0.0.1"])])
def test_listen_without_an_address_always_accepts_ipv4(
    netns: Callable[[str], Namespace], v6only: int, clients: list[str]
) -> None:
    def connect_all() -> None:
        with open("/proc/sys/net/ipv6/bindv6only", "w") as sysctl:
            sysctl.write(str(v6only))
        listen = Config.from_dict(GOSSIP | {"metrics": {"listen": ":9469"}}).metrics_listen
        with closing(MetricsServer(*listen, CollectorRegistry())):
            for address in clients:
                socket.create_connection((address, 9469), WAIT_TIMEOUT_S).close()

    space = netns("h")
    space.ip("link set lo up")
    space.run(connect_all)


@pytest.mark.parametrize("version", [4, 6])
def test_init_without_a_vip_writes_lines_that_work_when_uncommented(
    lone_agent: AgentHost, version: int
) -> None:
    lone_agent.namespace.ip("addr flush dev lo scope global")
    lone_agent.namespace.ip(f"-{version} route add default dev {DEVICE}")
    status, output = init(lone_agent)
    assert status == 0
    assert "NO SERVICE" in output.splitlines()[0]
    assert "[gossip] members" in output
    path = lone_agent.folder / "etc" / "pop.toml"
    config = Config.load(path)
    assert (config.services, config.gossip.group) == ((), DEFAULT_GROUPS[version])
    assert len(config.gossip.members) == (version == 4)  # The host has no IPv6 address.
    assert config.dataplane.plane == ("xdp" if config.gossip.members else "xsk")
    lines = (line for line in path.read_text().splitlines() if not line.startswith(("# ", "group")))
    path.write_text("\n".join(line.removeprefix("#") for line in lines))
    config = Config.load(path)
    assert (len(config.services), config.gossip.group, config.gossip.version) == (1, None, version)
