# SPDX-License-Identifier: BSD-2-Clause
"""Tests that tunnels of an unmodified WireGuard survive changes of the next hops."""

from __future__ import annotations

import shlex
import subprocess
import time
from pathlib import Path
from typing import Final

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.processes import Process
from tests.box.kept import MakeBox
from tests.waiting import wait_for
from tools import udp_programs

HOSTS: Final = 3
TUNNELS: Final = 5
PORT: Final = 51820
INSIDE: Final = "10.99.0"
START_S: Final = 20.0
SERVICE: Final = {"vip": names.VIP4, "port": PORT, "protocol": "udp"}


def wg(*words: str, stdin: str = "") -> str:
    """Runs the `wg` tool, and returns its output."""
    argv = [*udp_programs.debian_command("bin/wg"), *words]
    return subprocess.run(argv, input=stdin, check=True, capture_output=True, text=True).stdout


def key_pair() -> tuple[str, str]:
    """Returns a new private key and its public key."""
    private = wg("genkey").strip()
    return private, wg("pubkey", stdin=private).strip()


def set_up(box: Box, process: Process, space: str, name: str, settings: str, address: str) -> None:
    """Configures a tunnel's interface as soon as its process has created it."""
    socket = Path(f"/var/run/wireguard/{name}.sock")
    process.wait_until(socket.exists, "a tunnel", START_S)
    file = box.folder / f"{name}.conf"
    file.write_text(settings)
    tool = shlex.join(udp_programs.debian_command("bin/wg"))
    commands = (
        f"{tool} setconf {name} {file}; ip addr add {address} dev {name}; ip link set {name} up"
    )
    box.run_in(space, ["sh", "-ec", commands])


def start_hosts(box: Box, server: tuple[str, str], peers: list[tuple[str, str]], tag: str) -> None:
    """Starts a WireGuard server on each host, all with the same key and the same peers."""
    command = udp_programs.wireguard()
    settings = f"[Interface]\nPrivateKey = {server[0]}\nListenPort = {PORT}\n" + "".join(
        f"[Peer]\nPublicKey = {public}\nAllowedIPs = {INSIDE}.{10 + number}/32\n"
        for number, (_, public) in enumerate(peers)
    )
    for host in box.host_ids:
        name, space = f"ws{tag}{host}", box.host_namespace(host)
        process = box.start_on_host(host, name, [*command, name])
        set_up(box, process, space, name, settings, f"{INSIDE}.1/24")
        # WireGuard replies from its route's source address, not from the request's destination.
        route = f"ip route replace default via {names.ROUTER4} src {names.VIP4}"
        box.run_in(space, route.split())


def start_clients(
    box: Box, server: tuple[str, str], peers: list[tuple[str, str]], tag: str
) -> None:
    """Starts a client tunnel for each peer in one namespace, each with its own routing table."""
    command, space = udp_programs.wireguard(), box.client_namespace(1)
    for number, (private, _) in enumerate(peers):
        name, address = f"wc{tag}{number}", f"{INSIDE}.{10 + number}"
        process = box.start_on_client(1, name, [*command, name])
        settings = (
            f"[Interface]\nPrivateKey = {private}\n[Peer]\nPublicKey = {server[1]}\n"
            f"Endpoint = {names.VIP4}:{PORT}\nAllowedIPs = {INSIDE}.0/24\n"
        )
        set_up(box, process, space, name, settings, f"{address}/32")
        table = 100 + number
        box.run_in(space, f"ip rule add from {address} table {table}".split())
        box.run_in(space, f"ip route add {INSIDE}.1/32 dev {name} table {table}".split())


def alive(box: Box) -> int:
    """Returns the number of tunnels through which a ping gets a reply within a second."""
    ping = shlex.join(udp_programs.debian_command("bin/ping"))
    pings = "".join(
        f"({ping} -c1 -W1 -I {INSIDE}.{10 + number} {INSIDE}.1 >/dev/null 2>&1 && echo ok) & "
        for number in range(TUNNELS)
    )
    return box.run_in(box.client_namespace(1), ["sh", "-c", f"{pings} wait"]).count("ok")


@pytest.mark.full
def test_wireguard_tunnels_survive_next_hop_changes(make_box: MakeBox) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    box.start_agents(settings={"service": [SERVICE]})
    server, peers = key_pair(), [key_pair() for _ in range(TUNNELS)]
    tag = str(box.host_folder(1).stat().st_ino % 1000)
    start_hosts(box, server, peers, tag)
    start_clients(box, server, peers, tag)
    wait_for(lambda: alive(box) == TUNNELS, "all tunnels answer")
    for hops in ([2, 3, 1], [3, 1, 2], [2], [1, 3]):
        # A UDP flow becomes a session when the server replies again a second later.
        time.sleep(1.5)
        assert alive(box) == TUNNELS
        time.sleep(0.5)  # Wait until the other hosts have received the announcement.
        box.set_next_hops(hops)
        assert [alive(box) for _ in range(3)] == [TUNNELS] * 3, hops
