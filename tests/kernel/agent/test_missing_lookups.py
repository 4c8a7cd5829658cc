# SPDX-License-Identifier: BSD-2-Clause
"""Tests agents that cannot look up conntrack entries or listeners, or that drop CAP_SYS_ADMIN.

This machine's conntrack may be built in. tests/servers runs kernels in which it is a module.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.cli.hardening import CAP_SYS_ADMIN
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost, agent_host
from tests.kernel.host_commands import lines
from tests.kernel.namespaces import Namespace
from tests.kernel.sessions.conntrack_table import flush_conntrack
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

VIP = "198.51.100.1"
# Runs the command as on a kernel whose nf_conntrack is a module that is not loaded.
PRELUDE = """
import runpy, sys
from pyxdp_gossip.linux.bpf import kfuncs
use = kfuncs._use
kfuncs._use = lambda names, btf, *rest: use(names, names != kfuncs.CONNTRACK and btf, *rest)
sys.argv = sys.argv[sys.argv.index("pyxdp_gossip"):]
runpy.run_module("pyxdp_gossip", run_name="__main__")
"""
MODULE_HIDDEN = (
    "unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /sys/module; exec "$@"', "",
    sys.executable, "-c", PRELUDE,
)  # fmt: skip
# Runs the command as on a kernel that has tcp_diag only while the file in argv[1] exists.
DIAG_BY_FILE = """
import os, runpy, sys
from pyxdp_gossip.linux.netlink import listeners
query, module = listeners.query_all, sys.argv[1]
listeners.query_all = lambda *request: os.stat(module) and query(*request)  # It raises ENOENT.
sys.argv = sys.argv[sys.argv.index("pyxdp_gossip"):]
runpy.run_module("pyxdp_gossip", run_name="__main__")
"""
DROP = {"PYXDP_GOSSIP_DROP_SYS_ADMIN": "1"}
Setup = tuple[AgentHost, Namespace]


@pytest.fixture
def setup(netns: Callable[[str], Namespace], tmp_path: Path) -> Iterator[Setup]:
    """Yields a host with services on ports 80 and 81, and the namespace of its clients."""
    with agent_host(netns("h"), tmp_path) as host:
        far = netns("far")
        host.connect(far)
        host.namespace.ip(f"addr add {VIP}/32 dev lo")
        far.ip(f"addr add 10.8.0.1/24 dev {DEVICE}")
        far.ip(f"route add {VIP} via {host.address}")
        host.tables["service"] = [{"vip": VIP, "port": [80, 81], "protocol": ["tcp", "udp"]}]
        host.configure({"gossip": {"expect": 1}})
        yield host, far


def redirect(host: AgentHost, protocol: str = "tcp") -> None:
    for rule in (
        "add table ip nat",
        "add chain ip nat pre { type nat hook prerouting priority dstnat ; }",
        f"add rule ip nat pre {protocol} dport 80 redirect to :8080",
    ):
        host.namespace.exec(f"nft {rule}")


def connect(setup: Setup, stack: ExitStack) -> tuple[socket.socket, socket.socket]:
    host, far = setup
    listener = stack.enter_context(host.namespace.run(socket.create_server, ("", 8080)))
    client = stack.enter_context(far.run(socket.create_connection, (VIP, 80), WAIT_TIMEOUT_S))
    server = stack.enter_context(listener.accept()[0])
    server.settimeout(WAIT_TIMEOUT_S)
    return client, server


def status(host: AgentHost) -> dict[str, Any]:
    return dict(send_request(host.folder / "control.sock", "status"))


def observed(host: AgentHost) -> list[str]:
    return [
        service["service"]
        for service in status(host)["services"]
        if service["forward"] == "observe"
    ]


@pytest.mark.parametrize("has_lookup", [True, False])
def test_older_nat_connection_survives_and_only_its_service_is_observed(
    setup: Setup, has_lookup: bool
) -> None:
    host, _ = setup
    through = () if has_lookup else MODULE_HIDDEN
    redirect(host)
    with ExitStack() as stack:
        client, server = connect(setup, stack)
        host.start_synced(through=through)
        assert "error" not in send_request(host.folder / "control.sock", "reload")
        client.sendall(b"?")
        assert server.recv(1) == b"?"
        assert observed(host) == ([] if has_lookup else [f"tcp {VIP}:80"])
    codes = {problem["code"] for problem in status(host)["problems"]}
    assert ("conntrack_unavailable" in codes) != has_lookup
    assert bool(lines(host, "conntrack", "warning", through=through)) != has_lookup


def test_udp_service_is_observed_once_a_later_rule_translates_it(setup: Setup) -> None:
    host, far = setup
    host.start_synced(through=MODULE_HIDDEN)
    assert observed(host) == []
    redirect(host, "udp")
    with far.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as client:
        found = wait_for(lambda: client.sendto(b"?", (VIP, 80)) and observed(host), "the check")
    assert found == [f"udp {VIP}:80"]


def test_service_is_observed_only_until_its_last_nat_connection_is_gone(setup: Setup) -> None:
    host, _ = setup
    host.start_synced(through=MODULE_HIDDEN)
    redirect(host)
    with ExitStack() as stack:
        connect(setup, stack)
        wait_for(lambda: observed(host), "the check")
        host.namespace.exec("nft delete table ip nat")
        send_request(host.folder / "control.sock", "reload")  # A reload runs the check.
        assert observed(host)
    host.namespace.run(flush_conntrack)
    wait_for(lambda: not observed(host), "the end of the observation")
    assert "conntrack_unavailable" not in {problem["code"] for problem in status(host)["problems"]}


def test_agent_restarts_for_a_late_module_at_once_and_stays_ready(setup: Setup) -> None:
    host, _ = setup
    agent = host.start_synced(through=MODULE_HIDDEN, environment=DROP)
    Path(f"/proc/{agent.pid}/root/sys/module/nf_conntrack").mkdir()
    assert "exiting to be restarted" in host.exit_message(agent)
    assert host.xdp_program()
    redirect(host)
    with ExitStack() as stack:
        client, server = connect(setup, stack)
        successor = host.start(environment=DROP)
        host.stays_ready_until(lambda: host.is_ready(successor))
        client.sendall(b"?")
        assert server.recv(1) == b"?"
        assert observed(host) == []


@pytest.mark.parametrize("drops", [True, False])
def test_every_thread_drops_sys_admin_on_request(lone_agent: AgentHost, drops: bool) -> None:
    agent = lone_agent.start_synced(environment=DROP if drops else {})
    threads = [
        dict(line.split(":\t", 1) for line in path.read_text().splitlines())
        for path in Path(f"/proc/{agent.pid}/task").glob("*/status")
    ]
    assert len(threads) > 1
    assert {int(thread["CapPrm"], 16) >> CAP_SYS_ADMIN & 1 for thread in threads} == {not drops}
    assert all(thread["NoNewPrivs"] == "1" for thread in threads) or not drops
    lone_agent.stop(agent)
    assert lone_agent.attached() == []


def test_listener_is_reported_missing_only_after_a_lookup(setup: Setup) -> None:
    host, far = setup
    module = host.folder / "tcp_diag"

    def refusals() -> list[str | None]:
        return [service["refusal"] for service in status(host)["services"]]

    host.tables["service"] = [{"vip": VIP, "port": [80, 81, 82], "protocol": "tcp"}]
    host.configure({"gossip": {"expect": 1}, "dataplane": {"hand_off": True}})
    with host.namespace.run(socket.create_server, ("", 80)):
        host.start_synced(through=(sys.executable, "-c", DIAG_BY_FILE, str(module)))
        assert refusals() == [None, None, None]
        far.run(socket.create_connection, (VIP, 80), WAIT_TIMEOUT_S).close()
        with pytest.raises(ConnectionRefusedError):
            far.run(socket.create_connection, (VIP, 81), WAIT_TIMEOUT_S)
        assert refusals() == [None, "no_listener", None]
        module.touch()
        wait_for(lambda: refusals() == [None, "no_listener", "no_listener"], "the listing")
