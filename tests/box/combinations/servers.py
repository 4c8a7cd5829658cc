# SPDX-License-Identifier: BSD-2-Clause
"""Defines the servers of generated POPs. Those of UDP run beside an nginx."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from signal import SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2
from typing import Final

from pyxdp_gossip.popbox import names, proxy
from pyxdp_gossip.popbox.agents import LEAVE
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.processes import Process, is_listening, python_command
from tests.box.combinations.pop import Pop, Value
from tests.box.combinations.visits import FIRST_PORTS
from tests.box.situations.events.hand_off import SECOND_PORT, visit
from tests.box.situations.runner.situation import BUSY, Clients
from tests.box.situations.traffic.servers import HTTP3_PORT
from tests.box.situations.traffic.visitors import SERVED
from tests.released import build

NODE_SERVER: Final = str(Path(__file__).with_name("node_server.py"))
DATAGRAMS: Final = Clients("UDP", "sends", 12, pause_s=0.1)
HTTP3: Final = Clients("HTTP/3", "speaks QUIC", 6, pause_s=0.5, is_http3=True)
# The rule for local clients lets a health check reach the proxy, as a container engine's does.
DNAT: Final = """nft -f - <<'END'
table {ip} published {{
 chain pre {{ type nat hook prerouting priority -100; {rule}; }}
 chain out {{ type nat hook output priority -100; {rule}; }}
}}
END
"""

Edit = Callable[[Pop, str], str]
"""Changes the text of a proxy's configuration."""


def _start_proxies(
    pop: Pop,
    kind: proxy.ProxyKind = "nginx",
    edit: Edit = lambda _, text: text,
    port: int = names.VIP_PORT,
    **options: object,
) -> None:
    box, started = pop.box, []
    for host in box.host_ids:
        folder = box.host_folder(host)
        commands = proxy.proxy_commands(kind, folder, box.folder / "content", host, **options)
        file = folder / ("nginx.conf" if kind == "nginx" else "haproxy.cfg")
        file.write_text(edit(pop, file.read_text()))
        for name, argv, own_port in commands:
            # Only with a master process can HAProxy reload.
            process = box.start_on_host(host, name, argv + ["-W"] * (name == "haproxy"))
            started.append((process, port if name == kind else own_port))
        signals = (SIGHUP, SIGQUIT) if kind == "nginx" else (SIGUSR2, SIGUSR1)
        pop.proxies[host] = (process, *signals)
    for process, own_port in started:
        process.wait_until(partial(is_listening, process.pid, own_port), "a listener")


def _on_wildcard(_: Pop, text: str, port: int = names.VIP_PORT) -> str:
    text = text.replace(f"{names.VIP4}:{names.VIP_PORT}", str(port))
    return text.replace(f"[{names.VIP6}]:{names.VIP_PORT}", f"[::]:{port}")


def _on_devices(pop: Pop, text: str) -> str:
    """A health check can only reach a listener on `lo`."""
    devices = [*pop.uplinks, *["lo"] * ("announce" in pop.stage.settings[1])]

    def on_each(bind: re.Match[str]) -> str:
        return "\n".join(f"{bind[0]} interface {device}" for device in devices)

    return re.sub(r"  bind .*", on_each, text)


def _translate(pop: Pop, port: int, target: Callable[[int], str], target_port: int) -> None:
    ip = "ip" if pop.family == 4 else "ip6"
    for host in pop.box.host_ids:
        address = target(host) if pop.family == 4 else f"[{target(host)}]"
        rule = f"{ip} daddr {pop.vip} tcp dport {port} dnat to {address}:{target_port}"
        pop.box.shell(host, DNAT.format(ip=ip, rule=rule))


def _behind_dnat(pop: Pop) -> None:
    port = names.BACKEND_PORT
    pop.hides_listener = "announce" not in pop.stage.settings[1]  # Only that file has a check.
    _start_proxies(pop, edit=partial(_on_wildcard, port=port), port=port)
    _translate(pop, names.VIP_PORT, pop.address_of, port)


def _direct_and_dnat(pop: Pop) -> None:
    _start_proxies(pop)
    _translate(pop, SECOND_PORT, lambda _: pop.vip, names.VIP_PORT)
    pop.add_service(SECOND_PORT, "tcp")
    pop.rewrites_ports = True
    pop.has_unchecked_port = "announce" not in pop.stage.settings[1]


def _wait_ready(servers: list[Process]) -> None:
    for server in servers:
        server.wait_until(lambda server=server: "ready\n" in server.log.read_text(), "its socket")


def _http3(pop: Pop) -> None:
    _start_proxies(pop)
    pop.add_service(HTTP3_PORT, "udp", sessions="quic")
    pop.add_service(names.VIP_PORT, "udp")
    started = []
    for host in pop.box.host_ids:
        agent = pop.box.agent(host)
        agent.configure()
        words = ["aioquic", str(agent.config), pop.vip, "--ordinary"]
        argv = python_command("tests.box.situations.traffic.xdp_servers", *words)
        started.append(pop.box.start_on_host(host, "aioquic", argv))
    _wait_ready(started)


def _with_node(pop: Pop, *, uses_af_xdp: bool) -> None:
    """The node is part of the server, so it is older than the clients."""
    _start_proxies(pop)
    pop.add_service(names.VIP_PORT, "udp")
    device = pop.device if uses_af_xdp else ""
    try:
        _start_nodes(pop, device)
    except BoxError as error:
        pop.on_refusal(error)
        for node in pop.nodes.values():
            node.stop(LEAVE)
        _start_nodes(pop, device)


def _start_nodes(pop: Pop, device: str) -> None:
    stage = pop.stage
    for host in pop.box.host_ids:
        agent, release = pop.box.agent(host), stage.releases.get(host)
        stage.configure(host)
        argv = ["env", f"PYTHONPATH={build.released(release)}"] if release else []
        argv += [sys.executable, NODE_SERVER, str(agent.config), str(host), pop.vip]
        argv += [str(names.VIP_PORT), device, "node" if stage.has_agents else "none"]
        pop.nodes[host] = pop.box.start_on_host(host, "node", argv)
    _wait_ready(list(pop.nodes.values()))


WITH_NODE: Final = {
    "node": Value(partial(_with_node, uses_af_xdp=False), clients=(DATAGRAMS,)),
    "node-on-AF_XDP": Value(partial(_with_node, uses_af_xdp=True), clients=(DATAGRAMS,)),
}
SERVERS: Final = {
    "nginx": Value(partial(_start_proxies, edit=_on_wildcard)),
    "HAProxy": Value(partial(_start_proxies, kind="haproxy")),
    "HAProxy-on-device": Value(partial(_start_proxies, kind="haproxy", edit=_on_devices)),
    "reuseport": Value(partial(_start_proxies, workers=2, listen="reuseport")),
    "DNAT": Value(_behind_dnat),
    "direct-and-DNAT": Value(
        _direct_and_dnat,
        # The visitors then come from the same ports, so conntrack must rewrite them.
        start=lambda pop: visit(FIRST_PORTS, SECOND_PORT, SERVED, pop.family)(pop.stage),
        clients=(replace(BUSY, name="second port", count=9, vip_port=SECOND_PORT),),
    ),
    "HTTP/3": Value(_http3, clients=(HTTP3, DATAGRAMS)),
    **WITH_NODE,
}
