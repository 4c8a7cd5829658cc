# SPDX-License-Identifier: BSD-2-Clause
"""Tests that scans, floods and changes of a host's own state harm no client.

Most cases run without agents too, which shows what the client is owed.
"""

from __future__ import annotations

import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.bgp_hosts import stop_proxy
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.pop import AGENTS, NO_AGENT, RunningPop
from tests.box.traffic import (
    Connection,
    RawClient,
    hide_raw_ports,
    new_port,
    session_of,
    start_storm,
)
from tests.kernel.cases import full
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

CLIENTS = 12
PORTS = range(15_000, 15_000 + CLIENTS)
FIREWALL = """nft -f - <<END
table inet guard { chain in { type filter hook input priority filter;
  ct state new tcp flags & (fin | syn | rst | ack) != syn drop; }; }
END"""
# As with a container engine, the rule applies only to packets that arrive on an interface.
DNAT = f"""sysctl -qw net.ipv4.conf.eth0.route_localnet=1; nft -f - <<END
table ip published {{ chain pre {{ type nat hook prerouting priority dstnat;
  ip daddr {names.VIP4} tcp dport 80 dnat to 127.0.0.1:{names.BACKEND_PORT}; }}; }}
END"""
NO_VIP = f"ip address del {names.VIP4}/32 dev lo"
NETLINK_NETFILTER = 12
FLUSH_CONNTRACK = struct.pack("IHHII4x", 20, 1 << 8 | 2, 5, 1, 0)  # IPCTNL_MSG_CT_DELETE, with ACK

with_and_without_agents = pytest.mark.parametrize("mode", [AGENTS, NO_AGENT])


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


def on_hosts(box: LabBox, *scripts: str) -> LabBox:
    for host in box.host_ids:
        box.run_in(box.host_namespace(host), ["sh", "-e"], "\n".join(scripts))
    return box


def start(
    box: LabBox, stack: ExitStack, mode: str = AGENTS, silence_s: int = 3
) -> RunningPop | None:
    """Starts the agents if `mode` has any."""
    if mode == NO_AGENT:
        return None
    settings = {"dataplane": {"silence_s": silence_s}}
    return stack.enter_context(closing(RunningPop(box, mode, settings)))


def served_by(host: int, box: LabBox, stack: ExitStack, family: int = 4) -> list[Connection]:
    """Opens a connection from each of PORTS to a host."""
    box.set_next_hops([host])
    made = [stack.enter_context(closing(Connection(box, family, port))) for port in PORTS]
    assert [connection.connect().ask() for connection in made] == [host] * CLIENTS
    return made


@pytest.mark.parametrize("rules", [FIREWALL, full(DNAT, name="DNAT")], ids=["firewall", None])
def test_ack_scan_does_not_switch_forwarding_off(
    make_box: MakeBox, stack: ExitStack, rules: str
) -> None:
    box = on_hosts(make_box(hosts=2, proxy="haproxy" if rules == DNAT else "nginx"), rules)
    start(box, stack)
    connections = served_by(2, box, stack)
    box.set_next_hops([1])

    def scan_is_handled() -> bool:
        start_storm(box, 1, 20).popen.wait(WAIT_TIMEOUT_S)
        return bool(box.agent_stats(1)["gossip"]["clients_told"] >= 100)

    wait_for(scan_is_handled, "several scans are handled")
    assert {service["forward"] for service in box.status(1)["services"]} == {"on"}
    assert [connection.ask() for connection in connections] == [2] * CLIENTS


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.linux61
def test_syn_cookie_is_accepted_after_a_flood_has_overwritten_its_syn(
    make_box: MakeBox, stack: ExitStack, family: int
) -> None:
    box = make_box(hosts=2, tcp_syncookies={1: 2, 2: 0})
    hide_raw_ports(box)
    pop = start(box, stack)
    for ack_at in (1, 2):
        client = stack.enter_context(RawClient(box, new_port(), family))
        box.set_next_hops([1])
        client.send("S")
        client.accept(client.expect_synack())
        pop.maps(1).overwrite_syn(session_of(client.port, family))
        pop.confine_cookie(session_of(client.port, family), 1)
        box.set_next_hops([ack_at])
        client.send("A")
        assert client.ask() == 1  # The client retransmits nothing.
    assert pop.count(1, "miss_flooded") == 0


@pytest.mark.parametrize("mode", [AGENTS, "no agent at the old host", NO_AGENT])
@pytest.mark.linux61
def test_clients_of_a_stopped_proxy_reconnect_from_the_same_ports(
    make_box: MakeBox, stack: ExitStack, mode: str
) -> None:
    box = make_box(hosts=2)
    pop = start(box, stack, NO_AGENT if mode == NO_AGENT else AGENTS)
    connections = served_by(1, box, stack)
    for port in PORTS if pop else ():
        pop.wait_owner(session_of(port), 1)
    if mode not in (AGENTS, NO_AGENT):
        box.agent(1).stop(signal.SIGHUP)
    box.set_next_hops([2])
    stop_proxy(box, 1)
    for connection in connections:
        connection.vanish()
    served_by(2, box, stack)
    if mode not in (AGENTS, NO_AGENT):
        assert pop.count(1, "syn_returned") >= CLIENTS


@with_and_without_agents
@pytest.mark.parametrize("vip", [NO_VIP, full("", name="local VIP")], ids=["VIP not local", None])
def test_connections_behind_nat_survive_a_conntrack_flush(
    make_box: MakeBox, stack: ExitStack, mode: str, vip: str
) -> None:
    """The connections are older than the agents, so their SYNs are not recorded."""
    box = on_hosts(make_box(hosts=2, proxy="haproxy"), DNAT, vip)
    connections = served_by(1, box, stack)
    start(box, stack, mode)
    with (
        inside(box.host_namespace(1)),
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as conntrack,
    ):
        conntrack.send(FLUSH_CONNTRACK)
        assert conntrack.recv(256)[16:20] == bytes(4)
    assert [connection.ask() for connection in connections] == [1] * CLIENTS


@pytest.mark.promise(4)
@pytest.mark.linux61
def test_port_reused_behind_nat_survives_the_return_of_its_first_host(
    make_box: MakeBox, stack: ExitStack
) -> None:
    box = on_hosts(make_box(hosts=2, proxy="haproxy"), DNAT)
    start(box, stack)
    for connection in served_by(1, box, stack):
        connection.ask(close=True)
        assert connection.socket.recv(1) == b""
        connection.close()
    connections = served_by(2, box, stack)
    box.set_next_hops([1])
    assert [connection.ask() for connection in connections] == [2] * CLIENTS


@pytest.mark.linux61
def test_host_without_its_vip_gives_up_its_sessions_until_the_vip_returns(
    make_box: MakeBox, stack: ExitStack
) -> None:
    box = make_box(hosts=2)
    pop = start(box, stack, silence_s=1)
    moved, idle, *_ = served_by(1, box, stack)
    pop.wait_owner(session_of(idle.port), 1)
    box.run_in(box.host_namespace(1), NO_VIP.split())
    box.set_next_hops([2])
    with pytest.raises(ConnectionResetError):
        moved.ask()
    pop.wait_owner(session_of(idle.port), None)
    box.run_in(box.host_namespace(1), NO_VIP.replace("del", "add").split())
    pop.wait_owner(session_of(idle.port), 1)
    assert idle.ask() == 1


def test_last_ack_of_a_download_without_an_owner_causes_a_reset(
    make_box: MakeBox, stack: ExitStack
) -> None:
    """Only a reset with the number of the client's last ACK counts, which no event reports."""
    box = make_box(hosts=2)
    hide_raw_ports(box)
    start(box, stack)
    box.set_next_hops([1])
    client = stack.enter_context(RawClient(box, new_port()))
    for client.ack in (1000, 2000, 3000):
        client.send("A")
    client.expect_reset()
