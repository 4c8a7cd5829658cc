# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host serves every connection whose SYN it accepted, with any kind of listener."""

from __future__ import annotations

import errno
import itertools
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.host_commands import enable_mptcp, set_tcp_syncookies
from tests.box.kept import POP_CACHE
from tests.box.lab import LabBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.proxies.listener import TCP_ULP, response_of, serve
from tests.box.traffic import Connection, RawClient, hide_raw_ports, new_port, session_of
from tests.kernel.cases import full
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SERVER: Final = str(Path(__file__).with_name("listener.py"))
HOSTS: Final = (1, 2)
NEW_CONNECTIONS: Final = 6
START_S: Final = 120.0  # The timeout is long, so that a loaded machine does not fail the test.

# The following scripts steer the VIP's packets to a listener on another address or port, with an
# nftables table and routes.
TRANSPARENT: Final = """
nft -f - <<X
table ip way {{ chain pre {{ type filter hook prerouting priority mangle;
  ip daddr {vip} tcp dport 80 tproxy to 127.0.0.1:8443 meta mark set 1 accept
}}
}}
X
ip rule add fwmark 1 lookup 100
ip route replace local default dev lo table 100
sysctl -qw net.ipv4.conf.eth0.route_localnet=1
"""
NAT: Final = """
nft -f - <<X
table ip way {{ chain pre {{ type nat hook prerouting priority dstnat;
  ip daddr {vip} tcp dport 80 {verdict}
}}
}}
X
sysctl -qw net.ipv4.conf.eth0.route_localnet=1
"""
# The connections are tracked in a separate conntrack zone, so the XDP program finds neither a
# socket nor a conntrack entry.
ZONE: Final = """
nft -f - <<X
table ip way {{
chain raw {{ type filter hook prerouting priority raw; ip daddr {vip} tcp dport 80 ct zone set 5
}}
chain out {{ type filter hook output priority raw;
  ip saddr 127.0.0.1 tcp sport 8080 ct zone set 5
  ip daddr {vip} tcp dport 80 ct zone set 5
}}
chain pre {{ type nat hook prerouting priority dstnat;
  ip daddr {vip} tcp dport 80 dnat to 127.0.0.1:8080
}}
}}
X
sysctl -qw net.ipv4.conf.eth0.route_localnet=1 net.ipv4.conf.lo.route_localnet=1
"""
# TCP timestamps are off. Since Linux 6.15, the listener drops the last ACK of a handshake if its
# echoed timestamp is out of range (tcp_check_req). That happens to a synproxy's ACK if the clock
# passes a millisecond boundary during the handshake, and delays the connection by 1.6 s.
SYNPROXY: Final = """
nft -f - <<X
table ip way {{
chain pre {{ type filter hook prerouting priority raw;
  ip daddr {vip} tcp dport 80 tcp flags syn notrack
}}
chain in {{ type filter hook input priority filter;
  ip daddr {vip} tcp dport 80 ct state invalid,untracked \
    synproxy mss 1460
}}
}}
X
sysctl -qw net.netfilter.nf_conntrack_tcp_loose=0
"""
# The host routes the clients' packets to a container, so its namespace has no socket for them.
# The VIP stays on `lo`, because the agents reset the connections of a VIP that is removed.
ROUTED: Final = """
ip link add c0 type veth peer name eth0 netns {pid}
ip addr add 172.17.0.1/16 dev c0
ip link set c0 up
ethtool -K c0 tx off rx off tso off gso off gro off
sysctl -qw net.ipv4.ip_forward=1
sysctl -qw net.ipv4.conf.c0.accept_local=1
nsenter --net=/proc/{pid}/ns/net sh -ec '
ip addr add 172.17.0.2/16 dev eth0
ip addr add {vip}/32 dev lo
ip link set lo up
ip link set eth0 up
ip route add default via 172.17.0.1'
ip route add {vip} via 172.17.0.2 table 50
ip rule add pref 10 iif eth0 lookup 50
ip rule add pref 20 lookup local
ip rule del pref 0
"""
UNDO_STEERING: Final = """
nft delete table ip way 2> /dev/null ||:
ip link del c0 2> /dev/null ||:
if ip rule del pref 10 2> /dev/null; then ip rule add pref 0 lookup local; ip rule del pref 20; fi
"""
STEERING: Final = {  # Maps each kind of listener to its steering script, address and port.
    "transparent": (TRANSPARENT, "127.0.0.1", 8443),
    "dnat": (NAT.replace("{verdict}", "dnat to 127.0.0.1:8080"), "127.0.0.1", 8080),
    "zone": (ZONE, "127.0.0.1", 8080),
    "synproxy": (SYNPROXY, "0.0.0.0", 80),
    "routed": (ROUTED, "0.0.0.0", 80),
    "redirect": (NAT.replace("{verdict}", "redirect to :8080"), "0.0.0.0", 8080),
}
KINDS: Final = (
    "plain", "mptcp", "sockmap", "sockhash", "deferred", "fast-open", "ktls", "reuseport", *STEERING
)  # fmt: skip
BY_NEED, ALWAYS = 1, 2  # Values of net.ipv4.tcp_syncookies.

_new_ports = itertools.count(10_000)  # These ports are below the kernel's ephemeral port range.


@pytest.fixture(scope="module")
def pop() -> Iterator[RunningPop]:
    """Yields a POP of two hosts with agents. The tests start their own servers."""
    POP_CACHE.drop()
    with LabBox(hosts=len(HOSTS), proxy="none") as box:
        hide_raw_ports(box)
        pop = RunningPop(box, AGENTS)
        yield pop
        pop.close()


@contextmanager
def listening(box: LabBox, kind: str, family: int = 4) -> Iterator[None]:
    """Runs a server with this kind of listener on each host."""
    script, address, port = STEERING.get(kind, ("", "0.0.0.0" if family == 4 else "::", 80))
    with ExitStack() as stack:
        for host in HOSTS:
            if kind == "mptcp":
                enable_mptcp(box, host)
            words = [SERVER, str(host), kind, address, str(port)]
            container = ["unshare", "--net"] if kind == "routed" else []
            name = f"{kind}-{next(_new_ports)}"
            process = box.start_on_host(host, name, [*container, sys.executable, *words])
            stack.callback(process.popen.wait)
            stack.callback(process.popen.kill)
            process.wait_until(
                lambda started=process: "listening" in started.log_tail(), "up", START_S
            )
            run = partial(box.run_in, box.host_namespace(host), ["sh", "-e"])
            stack.callback(run, UNDO_STEERING)
            run(script.format(vip=names.VIP4, pid=process.pid))
        try:
            yield
        except BaseException as error:
            error.add_note(f"with listeners of the kind {kind}")
            raise


def serves_all(pop: RunningPop, family: int = 4) -> None:
    """Asserts that new connections are served, and survive a next-hop change in each phase."""
    box = pop.box
    box.set_next_hops(HOSTS)
    for _ in range(NEW_CONNECTIONS):
        with Connected(box, family) as connection:
            assert connection.ask() in HOSTS
    for before, after in ((1, 2), (2, 1)):
        with RawClient(box, new_port(), family) as raw:
            box.set_next_hops([before])
            raw.send("S")
            raw.accept(raw.expect_synack())
            pop.confine_cookie(session_of(raw.port, family), before)
            box.set_next_hops([after])  # The next hop changes between the SYN and the ACK.
            raw.send("A")
            assert raw.ask() == before
        box.set_next_hops([before])
        with Connected(box, family) as connection:
            pop.confine_cookie(session_of(connection.port, family), before)
            box.set_next_hops([after])  # It changes between the ACK and the request.
            assert connection.ask() == before
            box.set_next_hops([before])
            assert connection.ask() == before
            box.set_next_hops([after])  # It changes between two requests.
            assert connection.ask() == before


def test_inherited_listener_is_served(pop: RunningPop) -> None:
    """As with socket activation, the listener belongs to a cgroup that no agent monitors."""
    box = pop.box
    box.set_next_hops([1])
    with inside(box.host_namespace(1)):
        listener = socket.create_server((names.VIP4, names.VIP_PORT))
    with listener, Connected(box) as connection:
        server = threading.Thread(target=serve, args=(listener.accept()[0], response_of(1)))
        server.start()
        session = session_of(connection.port)
        pop.ask_until_healed(connection, session, 1)
        box.set_next_hops([2])
        assert connection.ask() == 1
    server.join()
    wait_for(lambda: pop.owners(session) == {None}, "all tables forget it")


class Connected(Connection):
    """A connection from an unused port that is closed at the end of its `with` block.

    If the port were reused while no agent runs, its SYN would go to the host that served the
    previous connection.
    """

    def __init__(self, box: LabBox, family: int = 4) -> None:
        super().__init__(box, family, next(_new_ports))

    def __enter__(self) -> Connected:
        self.connect()
        return self

    def __exit__(self, *_: Any) -> None:
        self.close()


def _is_supported(kind: str) -> bool:
    """Returns whether the kernel supports this kind of listener.

    kTLS is a module that loads on first use. On an unconnected socket, setsockopt() fails in any
    case, and only ENOENT means that the module is missing.
    """
    if kind != "ktls":
        return True
    with socket.socket() as probe:
        try:
            probe.setsockopt(socket.IPPROTO_TCP, TCP_ULP, b"tls")
        except OSError as error:
            return error.errno != errno.ENOENT
    return True


@pytest.mark.parametrize(
    ("kind", "cookies"),
    [
        *[pytest.param(kind, ALWAYS, id=f"{kind}, always cookies") for kind in KINDS],
        *[full(kind, BY_NEED, name=f"{kind}, cookies by need") for kind in KINDS],
    ],
)
def test_each_kind_of_listener_is_served(pop: RunningPop, kind: str, cookies: int) -> None:
    if not _is_supported(kind):
        pytest.skip("this kernel has no kTLS (CONFIG_TLS)")
    for host in HOSTS:
        set_tcp_syncookies(pop.box, host, cookies)
    with listening(pop.box, kind):
        serves_all(pop)


@pytest.mark.parametrize("kind", ["mptcp", full("plain"), full("sockmap")])
def test_each_kind_of_listener_is_served_over_ipv6(pop: RunningPop, kind: str) -> None:
    with listening(pop.box, kind, 6):
        serves_all(pop, 6)


@pytest.mark.parametrize("state", ["killed", full("frozen")])
def test_each_kind_of_listener_is_served_while_no_agent_runs(pop: RunningPop, state: str) -> None:
    for host in HOSTS:
        set_tcp_syncookies(pop.box, host, BY_NEED)
        (pop.box.kill_agent if state == "killed" else pop.box.freeze_agent)(host)
    try:
        for kind in filter(_is_supported, KINDS):
            with listening(pop.box, kind):
                serves_all(pop)
    finally:
        for host in HOSTS:
            (pop.box.start_agent if state == "killed" else pop.box.thaw_agent)(host)


@pytest.mark.parametrize("kind", ["zone", "synproxy", full("transparent"), full("routed")])
def test_connections_survive_a_syn_flood_that_overwrites_their_syns(
    pop: RunningPop, kind: str
) -> None:
    box = pop.box
    box.set_next_hops([1])
    with listening(box, kind), ExitStack() as stack:
        connections = [stack.enter_context(Connected(box)) for _ in range(NEW_CONNECTIONS)]
        assert [connection.ask() for connection in connections] == [1] * NEW_CONNECTIONS
        flooded = pop.count(1, "miss_flooded")
        for _ in range(2):
            for connection in connections:
                pop.maps(1).overwrite_syn(session_of(connection.port))
            assert [connection.ask() for connection in connections] == [1] * NEW_CONNECTIONS
        if kind in ("synproxy", "transparent"):  # These have a conntrack entry or a socket.
            assert pop.count(1, "miss_flooded") == flooded
