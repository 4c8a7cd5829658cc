# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions of situations that affect the router, the hosts and their proxies."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from signal import Signals
from typing import Final, Literal

from pyxdp_gossip.popbox import cgroups, names
from pyxdp_gossip.popbox.changes import ChangeSource
from pyxdp_gossip.popbox.routes import Kind
from tests.box.situations.runner.problems import LINK_DOWN, NO_PROXY, UNREACHABLE, causes
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage

NEXT_LEASE: Final = "10.8.0.200"
"""An address in the POP's subnet that no host has at the start."""
PAUSE_S: Final = 0.2
"""The length of a proxy's pause: two periods of a CPU quota."""
CATCH_UP_S: Final = 0.1
"""The time that a proxy gets after a pause to respond, before the next event.

A client whose request is acknowledged sends nothing more. If its host failed at that moment, chance
would decide in which play the client hangs.
"""

# ---- The router ----


def next_hops(*hosts: int, kind: Kind = "plain") -> Action:
    """Sets the router's ECMP next hops to exactly these hosts."""

    def act(stage: Stage) -> None:
        stage.box.set_next_hops(hosts, kind)

    return act


def next_hops_change(times: int, pause_s: float) -> Action:
    """Makes a series of disruptive next-hop changes, which is the same in each play."""

    def act(stage: Stage) -> None:
        source = ChangeSource(stage.box.live_hosts(), seed=1)
        for _ in range(times):
            change = source.draw()
            stage.box.set_next_hops(change.hosts, change.kind)
            time.sleep(pause_s)

    return act


def packets_one_by_one(stage: Stage) -> None:
    """Makes the router spread IPv4 packets round-robin, regardless of their connection."""
    hosts = stage.box.host_ids
    lines = []
    for host in hosts:
        lines.append(f"ip rule add fwmark {host} lookup {100 + host}")
        gateway = names.host_address(host).ipv4
        lines.append(
            f"ip route add {names.VIP4} via {gateway} dev {names.BRIDGE} table {100 + host}"
        )
    spread = f"ip daddr {names.VIP4} meta mark set numgen inc mod {len(hosts)} offset 1"
    chain = f"chain spread {{ type filter hook prerouting priority -150; {spread}; }}"
    lines.append(f"nft 'table ip spread {{ {chain}; }}'")
    stage.box.run_in(stage.box.router_namespace(), ["sh", "-e", "-s"], "\n".join(lines))


def next_hops_by_family(hosts4: Iterable[int], hosts6: Iterable[int]) -> Action:
    """Sets different next hops for IPv4 and IPv6, as if the VIPs belonged to two POPs."""

    def act(stage: Stage) -> None:
        pairs = [(names.VIP4, [names.host_address(host).ipv4 for host in hosts4])]
        pairs += [(names.VIP6, [names.host_address(host).ipv6 for host in hosts6])]
        lines = ""
        for vip, gateways in pairs:
            hops = " ".join(f"nexthop via {gateway} dev {names.BRIDGE}" for gateway in gateways)
            lines += f"route replace {vip} {hops}\n"
        stage.box.run_in(stage.box.router_namespace(), ["ip", "-batch", "-"], lines)

    return act


def all_withdrawn(kind: Literal["unreachable", "blackhole"]) -> Action:
    """Removes all next hops of the VIPs.

    With "unreachable" the router sends ICMP errors, and its rate limit decides which clients
    receive one.
    """

    def act(stage: Stage) -> None:
        lines = "".join(f"route replace {kind} {vip}\n" for vip in (names.VIP4, names.VIP6))
        stage.box.run_in(stage.box.router_namespace(), ["ip", "-batch", "-"], lines)

    return act


def announced_when_ready(*hosts: int) -> Action:
    """Starts these hosts' agents, and makes all live hosts next hops once the agents are ready."""

    def act(stage: Stage) -> None:
        stage.start_agents(hosts)
        stage.box.set_next_hops(stage.box.live_hosts())

    return act


# ---- Hosts ----


def power_fails(*hosts: int) -> Action:
    """Powers the hosts off abruptly, so that they send nothing more."""

    @causes(*UNREACHABLE)
    def act(stage: Stage) -> None:
        stage.excuse(*hosts)
        for host in hosts:
            stage.box.kill_host(host)

    return act


def power_returns(*hosts: int) -> Action:
    """Boots hosts that were powered off, and starts their proxies."""

    # An agent ignores resets for a while after a boot, but a box cannot restart the kernel's clock.
    @causes("unowned_strays")
    def act(stage: Stage) -> None:
        for host in hosts:
            stage.box.boot_host(host)
        stage.start_slow_proxies(hosts)

    return act


def unreachable_for_long(host: int) -> Action:
    """Allows resets of a host's sessions, for an outage that lasts at least the grace period."""
    return lambda stage: stage.excuse(host)


def port_forwards(host: int, forwards: bool) -> Action:
    """Stops or resumes forwarding on a host's switch port. The link keeps its carrier."""

    @causes(*UNREACHABLE)
    def act(stage: Stage) -> None:
        words = f"bridge link set dev {names.host_port(host)} state {3 if forwards else 0}"
        stage.box.run_in(stage.box.router_namespace(), words.split())

    return act


def host_is_frozen(host: int, is_frozen: bool) -> Action:
    """Pauses or resumes a host, like a virtual machine in a migration. It keeps its sockets."""

    @causes(*UNREACHABLE)
    def act(stage: Stage) -> None:
        port_forwards(host, not is_frozen)(stage)
        (stage.box.host_cgroup(host) / "cgroup.freeze").write_text(str(int(is_frozen)))

    return act


def link_is(state: Literal["up", "down"], host: int) -> Action:
    """Takes a host's link down or brings it up, as if its cable were pulled or plugged in."""

    @causes(*LINK_DOWN)
    def act(stage: Stage) -> None:
        port = ["ip", "link", "set", names.host_port(host), state]
        stage.box.run_in(stage.box.router_namespace(), port)

    return act


def link_flaps(host: int, times: int, pause_s: float) -> Action:
    """Takes a host's link down and up repeatedly."""

    @causes(*LINK_DOWN)
    def act(stage: Stage) -> None:
        for _ in range(times):
            link_is("down", host)(stage)
            time.sleep(pause_s)
            link_is("up", host)(stage)
            time.sleep(pause_s)

    return act


def vips_are(verb: Literal["add", "del"], host: int) -> Action:
    """Removes the VIPs from a host's loopback interface, or adds them again.

    This is how a host is withdrawn where the routing daemon announces the configured addresses.
    """

    @causes("vip_gone", "unowned_strays")
    def act(stage: Stage) -> None:
        stage.excuse(host)
        lines = f"addr {verb} {names.VIP4}/32 dev lo\naddr {verb} {names.VIP6}/128 dev lo\n"
        stage.box.run_in(stage.box.host_namespace(host), ["ip", "-batch", "-"], lines)

    return act


def address_changes(host: int) -> Action:
    """Gives a host a new IP address, as DHCP might. The router still reaches its MAC address."""
    lines = f"""addr del {names.host_address(host).ipv4}/24 dev eth0
addr add {NEXT_LEASE}/24 dev eth0
route replace default via {names.ROUTER4}
"""

    @causes("address_gone", *UNREACHABLE)
    def act(stage: Stage) -> None:
        stage.box.run_in(stage.box.host_namespace(host), ["ip", "-batch", "-"], lines)

    return act


def proxy_signalled(number: Signals, host: int) -> Action:
    """Sends a signal to all processes of a host except its agent.

    After SIGKILL the kernel closes their connections. After SIGSTOP the kernel still accepts the
    clients' data, but no process responds.
    """

    @causes(*NO_PROXY)
    def act(stage: Stage) -> None:
        if number == Signals.SIGKILL:
            stage.excuse(host)
        agent = stage.box.agent(host).process
        for pid in cgroups.processes(stage.box.host_cgroup(host)):
            if agent is None or pid != agent.pid:
                os.kill(pid, number)

    return act


@contextmanager
def paused_proxies(stage: Stage, hosts: Iterable[int]) -> Iterator[None]:
    """Stops these hosts' proxies for `PAUSE_S`, or until the block ends if that is later."""
    processes = [pid for host in hosts for pid in cgroups.processes(stage.box.host_cgroup(host))]
    ends_at = time.monotonic() + PAUSE_S
    _signal_proxies(processes, signal.SIGSTOP)
    try:
        yield
        time.sleep(max(0.0, ends_at - time.monotonic()))
    finally:
        _signal_proxies(processes, signal.SIGCONT)


def _signal_proxies(processes: Iterable[int], number: Signals) -> None:
    for pid in processes:
        with suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
            if Path(f"/proc/{pid}/comm").read_text().strip() in ("nginx", "haproxy"):
                os.kill(pid, number)


def proxy_pauses(host: int) -> Action:
    """Stops a host's proxy for a moment, as a CPU quota does."""

    def act(stage: Stage) -> None:
        with paused_proxies(stage, [host]):
            pass
        time.sleep(CATCH_UP_S)

    return act


def proxy_crashes(host: int) -> Action:
    """Kills nginx's workers. The kernel closes their connections, and nginx starts new workers."""

    @causes(*NO_PROXY)
    def act(stage: Stage) -> None:
        stage.excuse(host)
        master = int((stage.box.host_folder(host) / "nginx.pid").read_text())
        for worker in Path(f"/proc/{master}/task/{master}/children").read_text().split():
            os.kill(int(worker), signal.SIGKILL)

    return act


def proxy_drained(host: int) -> Action:
    """Shuts nginx down gracefully: it accepts no new connections and finishes its responses.

    nginx closes idle connections, so a request that is in flight then gets a reset, as it would on
    any server.
    """

    @causes(*NO_PROXY)
    def act(stage: Stage) -> None:
        stage.excuse(host)
        signal_nginx(stage, host, signal.SIGQUIT)

    return act


def signal_nginx(stage: Stage, host: int, number: Signals) -> None:
    os.kill(int((stage.box.host_folder(host) / "nginx.pid").read_text()), number)


def stateful_firewall(stage: Stage) -> None:
    """Makes each host drop TCP packets that are neither a SYN nor part of a tracked connection."""
    rules = "ct state established,related accept; tcp flags & (syn | ack) == syn accept;"
    chain = f"chain input {{ type filter hook input priority 0; {rules} meta l4proto tcp drop; }}"
    for host in stage.box.host_ids:
        table = f"table inet firewall {{\n{chain}\n}}\n"
        stage.box.run_in(stage.box.host_namespace(host), ["nft", "-f", "-"], table)


def port_published(stage: Stage) -> None:
    """Makes each host translate the VIP to a local address (DNAT), as container engines do.

    No socket of these connections then has the VIP as its address.
    """
    target = f"127.0.0.1:{names.BACKEND_PORT}"
    rule = f"ip daddr {names.VIP4} tcp dport {names.VIP_PORT} dnat to {target}"
    chain = f"chain published {{ type nat hook prerouting priority -100; {rule}; }}"
    script = f"""echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet
nft 'table ip published {{ {chain}; }}'
"""
    for host in stage.box.host_ids:
        stage.box.shell(host, script)
