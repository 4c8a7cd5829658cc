# SPDX-License-Identifier: BSD-2-Clause
"""Builds and tears down a POP in network namespaces: a router, hosts with real proxies, clients.

Usage: `with Box(hosts=4, clients=1, proxy="nginx") as box: box.set_next_hops([1, 2, 3])`.
"""

import json
import os
import shutil
import signal
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Self

from pyxdp_gossip.linux.descriptors.limit import raise_file_limit
from pyxdp_gossip.popbox import (
    cgroups,
    commands,
    distance,
    leftovers,
    names,
    network,
    proxy,
    routes,
)
from pyxdp_gossip.popbox.agents import Agent, Settings, write_key_file
from pyxdp_gossip.popbox.commands import script_in
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.namespaces import create_namespaces
from pyxdp_gossip.popbox.observer import Observed, Observer
from pyxdp_gossip.popbox.processes import Process, is_listening, python_command


class Box:
    """A POP in network namespaces. A process can have only one box at a time.

    Args:
        hosts: The number of hosts, 1..HOSTS_MAX. Their ids start at 1.
        clients: The number of client namespaces, 0..CLIENTS_MAX. Their ids start at 1.
        proxy: "nginx", "haproxy" (in front of nginx), or "none".
        ipv6: Whether the attribute `vip` is the IPv6 VIP. Both VIPs are always served and routed.
        tcp_syncookies: Maps a host id to that host's value of net.ipv4.tcp_syncookies.
        seed: The seed for the content that the proxies serve.
        multicast: Whether the POP's network carries multicast. If it does not, each agent is
            configured with the addresses of the other hosts.
        mtu: The MTU of the links inside the POP. The links to the clients have an MTU of 1500.
        icmp_errors: Whether the hosts' "packet too big" errors reach the clients. By default
            they are lost, as behind many firewalls.
        workers: The number of nginx workers on each host. Each allows 8,192 connections.
        listen: Further parameters of nginx's `listen`, such as "reuseport".

    Raises:
        BoxError: `__enter__` could not build the box, and has removed all its parts. The message
            names what is missing and the remedy.
    """

    def __init__(
        self,
        hosts: int = 4,
        clients: int = 1,
        proxy: proxy.ProxyKind = "nginx",
        ipv6: bool = False,
        tcp_syncookies: Mapping[int, int] | None = None,
        seed: int = 1,
        multicast: bool = True,
        mtu: int = names.POP_MTU,
        workers: int = 1,
        listen: str = "",
        icmp_errors: bool = False,
    ) -> None:
        if not 1 <= hosts <= names.HOSTS_MAX:
            raise BoxError(f"{hosts} hosts: the number must be from 1 to {names.HOSTS_MAX}")
        if not 0 <= clients <= names.CLIENTS_MAX:
            raise BoxError(f"{clients} clients: the number must be from 0 to {names.CLIENTS_MAX}")
        if proxy not in ("nginx", "haproxy", "none"):
            raise BoxError(f"unknown proxy {proxy!r}: use nginx, haproxy or none")
        self.host_ids = tuple(range(1, hosts + 1))
        self.client_ids = tuple(range(1, clients + 1))
        self.vip = names.VIP6 if ipv6 else names.VIP4
        self.port = names.VIP_PORT
        self.dead_hosts: set[int] = set()
        self.setup_s = 0.0
        self._proxy = proxy
        self._syncookies = dict(tcp_syncookies or {})
        self._seed = seed
        self._multicast = multicast
        self._mtu = mtu
        self._icmp_errors = icmp_errors
        self._workers = workers
        self._listen = listen
        self._pid = os.getpid()
        self._lock: int | None = None
        self._processes: dict[str, list[Process]] = {}
        self._proxies: dict[int, list[Process]] = {}
        self._agents: dict[int, Agent] = {}

    # ---- set-up and teardown ----

    def __enter__(self) -> Self:
        begin = time.monotonic()
        self._require()
        raise_file_limit()  # The clients inherit the limit, which is 1,024 in a login shell.
        self._lock = leftovers.claim(self._pid)
        try:
            self._build()
        except BaseException:
            self.close()
            raise
        self.setup_s = time.monotonic() - begin
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Tears the box down. Calling it again has no effect."""
        if self._lock is None:
            return
        try:
            cgroups.kill(leftovers.box_cgroup(self._pid))
            for processes in self._processes.values():
                for process in processes:
                    process.reap()
            for agent in self._agents.values():
                agent.forget()
            leftovers.clear(self._pid)
        finally:
            os.close(self._lock)
            self._lock = None

    def _require(self) -> None:
        if os.geteuid() != 0:
            raise BoxError("network namespaces need root; run it with sudo")
        commands.require_programs("ip", "bridge", "tc", "nsenter", "ethtool")
        if self._proxy != "none":
            commands.require_programs("nginx")
        if self._proxy == "haproxy":
            commands.require_programs("haproxy")

    def _build(self) -> None:
        hosts, clients = len(self.host_ids), len(self.client_ids)
        observer = Observer(leftovers.pin_folder(self._pid) / "observer", self._icmp_errors)
        observer.load()
        observer.watch([(names.VIP4, names.VIP_PORT), (names.VIP6, names.VIP_PORT)])
        self._observer = observer
        spaces = network.namespaces(self._pid, hosts, clients)
        create_namespaces(*spaces)
        router = network.router_script(self._pid, hosts, clients, self._multicast, self._mtu)
        programs = observer.attach_script(hosts, clients)
        commands.run_steps([script_in(spaces[0], "building the router", router + programs)])
        commands.run_steps([
            *[self._host_step(host) for host in self.host_ids],
            *[self._client_step(client) for client in self.client_ids],
        ])  # fmt: skip
        self._prepare_folders()
        # The next-hop objects are created only now, because they need carrier on the bridge, and
        # the bridge has carrier only once a host is up.
        hops = network.batch(routes.next_hop_objects(hosts))
        commands.run_steps([script_in(spaces[0], "creating the next hops", hops)])
        self.set_next_hops(self.host_ids)
        self._start_proxies(self.host_ids)

    def _host_step(self, host: int) -> commands.Step:
        script = network.host_script(host, self._syncookies.get(host))
        return script_in(self.host_namespace(host), f"building host {host}", script)

    def _client_step(self, client: int) -> commands.Step:
        script = network.client_script(client)
        return script_in(self.client_namespace(client), f"building client {client}", script)

    def _prepare_folders(self) -> None:
        write_key_file(self.folder / "gossip.key")
        self.content = proxy.write_content(self.folder / "content", self._seed)
        box_cgroup = leftovers.box_cgroup(self._pid)
        box_cgroup.mkdir()
        (box_cgroup / "rt").mkdir()
        for client in self.client_ids:
            (box_cgroup / f"c{client}").mkdir()
        for host in self.host_ids:
            self.host_cgroup(host).mkdir()
            self.host_folder(host).mkdir()
            self._agents[host] = Agent(
                host,
                self.host_folder(host),
                self.host_namespace(host),
                self.host_cgroup(host),
                leftovers.pin_folder(self._pid) / f"host-{host}",
                () if self._multicast else self._peer_addresses(host),
            )

    def _peer_addresses(self, host: int) -> list[str]:
        return [names.host_address(other).ipv4 for other in self.host_ids if other != host]

    def _proxy_commands(self, host: int) -> list[tuple[str, list[str], int]]:
        content = self.folder / "content"
        return proxy.proxy_commands(
            self._proxy, self.host_folder(host), content, host, self._workers, self._listen
        )

    def _start_proxies(self, hosts: Iterable[int]) -> None:
        waiting: list[tuple[Process, int]] = []
        for host in hosts:
            self._proxies[host] = []
            for name, argv, port in self._proxy_commands(host):
                process = self.start_on_host(host, name, argv)
                self._proxies[host].append(process)
                waiting.append((process, port))
        for process, port in waiting:
            process.wait_until(
                partial(is_listening, process.pid, port), f"a listener on port {port}"
            )

    # ---- names and paths ----

    @property
    def folder(self) -> Path:
        """The folder for the box's files, which is removed with the box."""
        return leftovers.run_folder(self._pid)

    def host_folder(self, host: int) -> Path:
        return self.folder / f"h{host}"

    def host_cgroup(self, host: int) -> Path:
        return leftovers.box_cgroup(self._pid) / f"h{host}"

    def router_namespace(self) -> str:
        return names.router_namespace(self._pid)

    def host_namespace(self, host: int) -> str:
        return names.host_namespace(self._pid, host)

    def client_namespace(self, client: int) -> str:
        return names.client_namespace(self._pid, client)

    # ---- processes and commands ----

    def start_on_host(
        self, host: int, name: str, argv: list[str], *, piped: bool = False
    ) -> Process:
        """Starts a process in a host's namespace and cgroup, so that `kill_host` kills it too."""
        self._require_host(host)
        space, log = self.host_namespace(host), self.host_folder(host) / f"{name}.log"
        return self._start(f"{name} of host {host}", argv, space, f"h{host}", log, piped=piped)

    def processes_on(self, host: int) -> list[Process]:
        """Returns the processes started on a host since its last boot, except for the agent."""
        return list(self._processes.get(f"h{host}", ()))

    def start_on_router(self, name: str, argv: list[str]) -> Process:
        """Starts a process in the router's namespace."""
        space, log = self.router_namespace(), self.folder / f"rt-{name}.log"
        return self._start(f"{name} of the router", argv, space, "rt", log, piped=False)

    def start_on_client(self, client: int, name: str, argv: list[str]) -> Process:
        """Starts a process in a client's namespace, with pipes for standard input and output."""
        if client not in self.client_ids:
            raise BoxError(
                f"there is no client {client}; the box has {len(self.client_ids)} clients"
            )
        space, log = self.client_namespace(client), self.folder / f"c{client}-{name}.log"
        return self._start(f"{name} of client {client}", argv, space, f"c{client}", log, piped=True)

    def _start(
        self, name: str, argv: list[str], namespace: str, location: str, log: Path, *, piped: bool
    ) -> Process:
        """Starts a process in the box's cgroup named `location`, and registers it for teardown."""
        cgroup = leftovers.box_cgroup(self._pid) / location
        process = Process(name, argv, namespace, cgroup, log, piped=piped)
        self._processes.setdefault(location, []).append(process)
        return process

    def run_in(self, namespace: str, argv: Sequence[str], stdin: str = "") -> str:
        """Runs a short command in a namespace of the box, and returns its standard output."""
        what = f"{argv[0]} in {namespace}"
        return commands.run(what, [*commands.in_namespace(namespace), *argv], stdin)

    # ---- the router ----

    def set_next_hops(self, hosts: Iterable[int], kind: routes.Kind = "plain") -> None:
        """Makes exactly these hosts, in this order, the router's next hops for both VIPs."""
        chosen = list(hosts)
        for host in chosen:
            if host not in self.host_ids:
                raise BoxError(f"there is no host {host}; the box has {len(self.host_ids)} hosts")
        lines = "".join(f"{line}\n" for line in routes.change(chosen, kind))
        self.run_in(self.router_namespace(), ["ip", "-batch", "-"], lines)

    def set_distance(self, client: int, path: distance.Distance) -> None:
        """Puts a client behind a path with delay, jitter and loss, for as long as the box lasts."""
        if client not in self.client_ids:
            raise BoxError(f"there is no client {client}; the box has {len(self.client_ids)}")
        argv = python_command(distance.__name__, str(client), json.dumps(asdict(path)))
        process = self.start_on_router(distance.device_of(client), argv)
        process.wait_until(lambda: distance.READY in process.log_tail(), "its device")
        self.run_in(self.router_namespace(), ["sh", "-ec", distance.router_script(client)])

    def observed(self) -> Observed:
        """Returns the router's counts of the hosts' replies so far."""
        return self._observer.read()

    # ---- hosts ----

    def _require_host(self, host: int) -> None:
        if host not in self.host_ids or host in self.dead_hosts:
            raise BoxError(
                f"host {host} is dead or does not exist; the box has {len(self.host_ids)} hosts"
            )

    def stop_proxy(self, host: int) -> None:
        """Stops the proxy that listens on a host's VIPs. It completes the running requests."""
        self._require_host(host)
        self._proxies[host].pop().stop(proxy.GRACEFUL_STOP[self._proxy])

    def start_proxy(self, host: int) -> None:
        """Starts a proxy again after `stop_proxy`, and waits until it listens."""
        name, argv, port = self._proxy_commands(host)[-1]
        self._proxies[host].append(process := self.start_on_host(host, name, argv))
        process.wait_until(partial(is_listening, process.pid, port), f"a listener on port {port}")

    def kill_host(self, host: int) -> None:
        """Simulates a power failure of a host.

        The link goes down first, so that no FIN or RST of a killed process leaves the host.
        """
        self._require_host(host)
        self.dead_hosts.add(host)
        self.run_in(self.host_namespace(host), ["ip", "link", "set", "eth0", "down"])
        self._observer.host_died(names.host_address(host).mac)
        cgroups.kill(self.host_cgroup(host))
        for process in self._processes.pop(f"h{host}", []):
            process.reap()
        self._agents[host].forget()

    def boot_host(self, host: int) -> None:
        """Boots a killed host, with its proxy but without an agent or any of its old sockets.

        The observer still treats the host as dead, so the host's sessions do not count as live.
        """
        if host not in self.dead_hosts:
            raise BoxError(f"host {host} is not dead")
        space, router = self.host_namespace(host), self.router_namespace()
        shutil.rmtree(leftovers.pin_folder(self._pid) / f"host-{host}", ignore_errors=True)
        (self.host_folder(host) / "control.draining").unlink(missing_ok=True)
        port = names.host_port(host)
        # A deleted namespace keeps its veth for a while, so the link is deleted explicitly.
        self.run_in(router, ["ip", "link", "delete", port])
        commands.run("deleting a namespace", ["ip", "netns", "delete", space])
        create_namespaces(space)
        link = network.new_port_script(self._pid, host, self._multicast, self._mtu)
        link += self._observer.attach_to_hosts([host])
        commands.run_steps([script_in(router, f"linking host {host}", link)])
        commands.run_steps([self._host_step(host)])
        self.dead_hosts.remove(host)
        self._start_proxies([host])

    # ---- agents ----

    def agent(self, host: int) -> Agent:
        """Returns the agent of a host, whether it is running or not."""
        return self._agents[host]

    def start_agent(self, host: int, settings: Settings | None = None) -> None:
        """Starts an agent and waits until it is synced. `settings` override its configuration."""
        self.start_agents([host], settings)

    def start_agents(
        self, hosts: Iterable[int] | None = None, settings: Settings | None = None
    ) -> float:
        """Starts agents in parallel, by default on all live hosts. Returns the seconds it took."""
        chosen = self.live_hosts() if hosts is None else list(hosts)
        begin = time.monotonic()
        for host in chosen:
            self._require_host(host)
            self._agents[host].spawn(settings)
        for host in chosen:
            self._agents[host].wait_ready()
        return time.monotonic() - begin

    def stop_agent(self, host: int) -> int:
        """Makes a host's agent leave the POP and detach, and returns its exit status."""
        return self._agents[host].stop()

    def kill_agent(self, host: int) -> None:
        self._agents[host].kill()

    def freeze_agent(self, host: int) -> None:
        self._agents[host].freeze()

    def thaw_agent(self, host: int) -> None:
        self._agents[host].signal(signal.SIGCONT)

    def agent_stats(self, host: int) -> dict[str, Any]:
        """Returns the counters of a host's agent, from `Agent.stats`.

        The result has the form {"dataplane": {counter: n}, "gossip": {...}, "mode": ...}.
        """
        return self._agents[host].stats()

    def live_hosts(self) -> list[int]:
        return [host for host in self.host_ids if host not in self.dead_hosts]
