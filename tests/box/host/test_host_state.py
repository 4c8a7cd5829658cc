# SPDX-License-Identifier: BSD-2-Clause
"""Compares a host and its HAProxy before the agent, while it runs, and after `detach`."""

import ctypes
import os
import re
import socket
from contextlib import suppress
from itertools import product
from pathlib import Path
from signal import SIGHUP, SIGUSR2

import pytest

from pyxdp_gossip.linux.bpf import tcx
from pyxdp_gossip.popbox import names, proxy
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.host.hosts import segment_bytes, settings
from tests.kernel.tc_programs import requires_tcx, tc_programs
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PIDFD_OPEN, PIDFD_GETFD = 434, 438
LEVELS = (socket.SOL_SOCKET, socket.IPPROTO_IP, socket.IPPROTO_IPV6, socket.IPPROTO_TCP)
OPTIONS = set(product(LEVELS, range(1, 100))) - {(socket.IPPROTO_TCP, 24)}  # TCP_TIMESTAMP
COMMANDS = {
    "qdiscs": "tc qdisc; tc filter show dev eth0 ingress; tc filter show dev eth0 egress",
    "sysctls": "sysctl -a -r '^net\\.(core|ipv4|ipv6)' 2> /dev/null",
    "links": "ip -o link",
    "addresses": "ip -o address",
    "multicast groups": "ip -o maddress",
    "routes": "ip route show table all; ip rule; ip -6 rule",
    "neighbours": "ip neighbour | grep managed || true",
    "offloads": "ethtool -k eth0",
    "firewall": "nft list ruleset",
}
CHANGED = {"links", "multicast groups", "neighbours", "tc programs", "segments"}


def listener_options(box):
    """Reads each option of the proxy's listeners, through copies of their descriptors."""
    found = {}
    for line in box.shell(1, f"ss -Hltnp sport = {names.VIP_PORT}").splitlines():
        pid, fd = map(int, re.search(r"pid=(\d+),fd=(\d+)", line).groups())
        process = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)
        with socket.socket(fileno=ctypes.CDLL(None).syscall(PIDFD_GETFD, process, fd, 0)) as copy:
            for level, option in OPTIONS:
                with suppress(OSError):
                    found[copy.family, level, option] = copy.getsockopt(level, option)
        os.close(process)
    assert (socket.AF_INET, socket.IPPROTO_TCP, socket.TCP_MAXSEG) in found
    return found


def state_of(box):
    found = {name: box.shell(1, script).splitlines() for name, script in COMMANDS.items()}
    with inside(box.host_namespace(1)):
        found["tc programs"] = [
            tc_programs("eth0", attach_type) for attach_type in tcx.ATTACH_TYPES
        ]
    found["segments"] = [segment_bytes(box, family, names.VIP_PORT) for family in (4, 6)]
    return found | {"listeners": listener_options(box)}


@requires_tcx
@pytest.mark.parametrize("mode", [None, "skb"])
def test_host_is_as_before_after_detach(make_box, mode):
    box = make_box(hosts=2, proxy="none", mtu=1500)
    box.set_next_hops([1])
    box.shell(1, f"ip neighbour flush to {names.host_address(2).ipv4} nud all")
    (config := box.folder / "haproxy.cfg").write_text(proxy.haproxy_config())
    master = box.start_on_host(1, "haproxy", ["haproxy", "-W", "-db", "-f", str(config)])
    reloads = 0

    def is_idle():
        """The master ignores the signal until its event loop runs again."""
        log = master.log.read_text()
        is_done = log.count("Loading success") > reloads and log.count("Former worker") >= reloads
        return is_done and "poll" in Path(f"/proc/{master.pid}/wchan").read_text()

    def state_after_reload():
        nonlocal reloads
        master.wait_until(is_idle, "its start")
        master.send(SIGUSR2)
        reloads += 1
        master.wait_until(is_idle, "a reload")
        return state_of(box)

    before = state_after_reload()
    box.start_agents(settings=settings(names.VIP_PORT, protocol="tcp, udp", mode=mode))
    wait_for(lambda: box.shell(1, COMMANDS["neighbours"]), "the peer's neighbour entry")
    wait_for(lambda: "autojoin" not in box.shell(1, "ip address"), "the group's address to expire")
    for during in (state_of(box), state_after_reload()):
        assert during["listeners"] == before["listeners"]
        assert {name for name in before if during[name] != before[name]} == CHANGED
        assert during["segments"] == [size - 44 for size in before["segments"]]
    box.shell(1, "tc qdisc add dev eth0 ingress; tc qdisc del dev eth0 ingress")
    box.agent(1).stop(SIGHUP)
    box.output(1, "detach")
    assert state_of(box) == before
    assert state_after_reload() == before


def test_manual_lists_what_changes():
    text = (ROOT / "docs/reference/hosts.md").read_text().partition("## What the agent changes")[2]
    rows = re.findall(r"^\| (.+?) \|", text.partition("\n## ")[0], re.MULTILINE)
    assert {name for row in rows for name in row.split(", ")} >= CHANGED
