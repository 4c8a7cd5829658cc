# SPDX-License-Identifier: BSD-2-Clause
"""What can happen to the hosts and the router of a POP, as actions of situations."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterable
from pathlib import Path
from signal import Signals
from typing import Final, Literal

from pyxdp_gossip.popbox import cgroups, names
from pyxdp_gossip.popbox.changes import ChangeSource
from pyxdp_gossip.popbox.routes import Kind
from tests.box.situations.situation import Action
from tests.box.situations.stage import Stage

NEXT_LEASE: Final = "10.8.0.200"
"""An address of the POP that no host has from the start."""

# ---- the router ----


def next_hops(*hosts: int, kind: Kind = "plain") -> Action:
    """The router spreads packets over exactly these hosts."""

    def act(stage: Stage) -> None:
        stage.box.set_next_hops(hosts, kind)

    return act


def next_hops_change(times: int, pause_s: float) -> Action:
    """One harsh change after the other, the same in each play."""

    def act(stage: Stage) -> None:
        source = ChangeSource(stage.box.live_hosts(), seed=1)
        for _ in range(times):
            change = source.draw()
            stage.box.set_next_hops(change.hosts, change.kind)
            time.sleep(pause_s)

    return act


def packets_one_by_one(stage: Stage) -> None:
    """The router sends each IPv4 packet to the next host, whatever connection it is of."""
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
    """Other hosts for IPv4 than for IPv6, as if the VIPs were of two POPs."""

    def act(stage: Stage) -> None:
        pairs = [(names.VIP4, [names.host_address(host).ipv4 for host in hosts4])]
        pairs += [(names.VIP6, [names.host_address(host).ipv6 for host in hosts6])]
        lines = ""
        for vip, gateways in pairs:
            hops = " ".join(f"nexthop via {one} dev {names.BRIDGE}" for one in gateways)
            lines += f"route replace {vip} {hops}\n"
        stage.box.run_in(stage.box.router_namespace(), ["ip", "-batch", "-"], lines)

    return act


def all_withdrawn(kind: Literal["unreachable", "blackhole"]) -> Action:
    """The router has no next hop for the VIPs. With "unreachable" it sends ICMP errors, and its
    rate limit decides which clients get one."""

    def act(stage: Stage) -> None:
        lines = "".join(f"route replace {kind} {vip}\n" for vip in (names.VIP4, names.VIP6))
        stage.box.run_in(stage.box.router_namespace(), ["ip", "-batch", "-"], lines)

    return act


def announced_when_ready(*hosts: int) -> Action:
    """Agents start on these hosts, and the router hears of each host once all are ready."""

    def act(stage: Stage) -> None:
        stage.start_agents(hosts)
        stage.box.set_next_hops(stage.box.live_hosts())

    return act


# ---- hosts ----


def power_fails(*hosts: int) -> Action:
    """The hosts are gone in the middle of a word."""

    def act(stage: Stage) -> None:
        stage.excuse(*hosts)
        for host in hosts:
            stage.box.kill_host(host)

    return act


def power_returns(*hosts: int) -> Action:
    """Killed hosts boot, and their proxies start."""

    def act(stage: Stage) -> None:
        for host in hosts:
            stage.box.boot_host(host)
        stage.start_slow_proxies(hosts)

    return act


def unreachable_for_long(host: int) -> Action:
    """An outage begins that lasts for `silence_s` or longer."""
    return lambda stage: stage.excuse(host)


def port_forwards(host: int, forwards: bool) -> Action:
    """The switch stops or resumes forwarding on a host's port; the link keeps its carrier."""

    def act(stage: Stage) -> None:
        words = f"bridge link set dev {names.host_port(host)} state {3 if forwards else 0}"
        stage.box.run_in(stage.box.router_namespace(), words.split())

    return act


def host_is_frozen(host: int, is_frozen: bool) -> Action:
    """A virtual machine is paused, as while it is migrated, or resumed. It keeps its sockets."""

    def act(stage: Stage) -> None:
        port_forwards(host, not is_frozen)(stage)
        (stage.box.host_cgroup(host) / "cgroup.freeze").write_text(str(int(is_frozen)))

    return act


def link_is(state: Literal["up", "down"], host: int) -> Action:
    """The cable of a host loses contact, or has it again."""

    def act(stage: Stage) -> None:
        port = ["ip", "link", "set", names.host_port(host), state]
        stage.box.run_in(stage.box.router_namespace(), port)

    return act


def link_flaps(host: int, times: int, pause_s: float) -> Action:
    """The cable of a host loses contact again and again."""

    def act(stage: Stage) -> None:
        for _ in range(times):
            link_is("down", host)(stage)
            time.sleep(pause_s)
            link_is("up", host)(stage)
            time.sleep(pause_s)

    return act


def vips_are(verb: Literal["add", "del"], host: int) -> Action:
    """The host takes its VIPs off the loopback, or puts them there again: so it is withdrawn where
    a routing daemon announces the addresses that are there."""

    def act(stage: Stage) -> None:
        lines = f"addr {verb} {names.VIP4}/32 dev lo\naddr {verb} {names.VIP6}/128 dev lo\n"
        stage.box.run_in(stage.box.host_namespace(host), ["ip", "-batch", "-"], lines)

    return act


def address_changes(host: int) -> Action:
    """DHCP gives the host another address; its MAC address, by which the router sends, stays."""
    lines = f"""addr del {names.host_address(host).ipv4}/24 dev eth0
addr add {NEXT_LEASE}/24 dev eth0
route replace default via {names.ROUTER4}
"""

    def act(stage: Stage) -> None:
        stage.box.run_in(stage.box.host_namespace(host), ["ip", "-batch", "-"], lines)

    return act


def proxy_signalled(number: Signals, host: int) -> Action:
    """All processes of the host but its agent get a signal. SIGKILL: the kernel ends their
    connections. SIGSTOP: the kernel takes what clients send, and nobody answers it."""

    def act(stage: Stage) -> None:
        if number == Signals.SIGKILL:
            stage.excuse(host)
        agent = stage.box.agent(host).process
        for pid in cgroups.processes(stage.box.host_cgroup(host)):
            if agent is None or pid != agent.pid:
                os.kill(pid, number)

    return act


def proxy_crashes(host: int) -> Action:
    """nginx's workers are killed, and it starts others: the kernel ends the host's connections."""

    def act(stage: Stage) -> None:
        stage.excuse(host)
        master = int((stage.box.host_folder(host) / "nginx.pid").read_text())
        for worker in Path(f"/proc/{master}/task/{master}/children").read_text().split():
            os.kill(int(worker), signal.SIGKILL)

    return act


def proxy_reconfigured(host: int) -> Action:
    """nginx starts workers with another configuration, and the old ones finish their answers."""

    def act(stage: Stage) -> None:
        path = stage.box.host_folder(host) / "nginx.conf"
        text = path.read_text()
        path.write_text(text.replace("send_timeout 300s", "send_timeout 200s"))
        _tell_nginx(stage, host, signal.SIGHUP)

    return act


def proxy_drained(host: int) -> Action:
    """nginx takes no new connection, finishes its answers and ends. It closes idle connections: a
    request that is on its way then is answered by a reset, as anywhere."""

    def act(stage: Stage) -> None:
        stage.excuse(host)
        _tell_nginx(stage, host, signal.SIGQUIT)

    return act


def _tell_nginx(stage: Stage, host: int, number: Signals) -> None:
    os.kill(int((stage.box.host_folder(host) / "nginx.pid").read_text()), number)


def stateful_firewall(stage: Stage) -> None:
    """Each host drops TCP that neither opens a connection nor is of one that it knows."""
    rules = "ct state established,related accept; tcp flags & (syn | ack) == syn accept;"
    chain = f"chain input {{ type filter hook input priority 0; {rules} meta l4proto tcp drop; }}"
    for host in stage.box.host_ids:
        table = f"table inet firewall {{\n{chain}\n}}\n"
        stage.box.run_in(stage.box.host_namespace(host), ["nft", "-f", "-"], table)


def port_published(stage: Stage) -> None:
    """The proxy listens elsewhere, and each host translates the VIP to it, as container engines do:
    no socket has the VIP as its address."""
    target = f"127.0.0.1:{names.BACKEND_PORT}"
    rule = f"ip daddr {names.VIP4} tcp dport {names.VIP_PORT} dnat to {target}"
    chain = f"chain published {{ type nat hook prerouting priority -100; {rule}; }}"
    script = f"""echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet
nft 'table ip published {{ {chain}; }}'
"""
    for host in stage.box.host_ids:
        stage.box.run_in(stage.box.host_namespace(host), ["sh", "-e", "-s"], script)
