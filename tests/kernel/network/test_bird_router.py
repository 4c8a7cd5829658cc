# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the example BIRD router uses all hosts with the best route as next hops."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "bgp" / "bird-router.conf"
HOSTS = range(11, 31)


def test_more_than_sixteen_hosts_become_next_hops(
    netns: Callable[[str], Namespace], tmp_path: Path
) -> None:
    router = netns("router")
    router.ip("link add pop0 type veth peer name pop1")
    for words in ("link set pop0 up", "link set pop1 up", "addr add 10.8.0.1/24 dev pop0"):
        router.ip(words)
    kernel = re.findall(r"^protocol kernel \{.*?^\}", EXAMPLE.read_text(), re.DOTALL | re.MULTILINE)
    hosts = [
        f"protocol static {{ ipv4; route 198.51.100.1/32 via 10.8.0.{host}; }}" for host in HOSTS
    ]
    config = tmp_path / "bird.conf"
    lines = ["log stderr all;", "router id 10.8.0.1;", "protocol device { }", *kernel, *hosts]
    config.write_text("\n".join([*lines, ""]))
    command = ["ip", "netns", "exec", router.name, "bird", "-f", "-c", str(config)]
    with subprocess.Popen(
        [*command, "-s", str(tmp_path / "control")], stderr=subprocess.DEVNULL
    ) as bird:
        try:
            wait_for(
                lambda: router.ip("route show 198.51.100.1").count("nexthop via") == len(HOSTS),
                "a next hop for each host",
            )
        finally:
            bird.terminate()


def test_lowest_metric_wins_between_as_numbers(
    netns: Callable[[str], Namespace], tmp_path: Path
) -> None:
    router, hosts = netns("router"), {number: netns(f"h{number}") for number in (11, 12)}
    router.ip("link add pop0 up address 02:00:00:00:00:fe type bridge")
    router.ip("addr add 10.8.0.1/24 dev pop0")
    configs = {router.name: EXAMPLE.read_text().replace("as 65010", "external")}
    route = "blackhole 198.51.100.1 table 7946 proto 88 metric"
    for number, host in hosts.items():
        router.ip(f"link add port{number} master pop0 up type veth peer eth0 netns {host.name}")
        host.ip("link set eth0 up")
        host.ip(f"addr add 10.8.0.{number}/24 dev eth0")
        host.ip(f"route add {route} 400")
        own = f"connect delay time 1; connect retry time 1; local as 650{number}"
        configs[host.name] = (
            EXAMPLE.with_name("bird.conf").read_text().replace("local as 65010", own)
        )

    def next_hops() -> set[int]:
        return set(map(int, re.findall(r"via 10.8.0.(\d+)", router.ip("route show 198.51.100.1"))))

    with ExitStack() as stack:
        for name, text in configs.items():
            (tmp_path / name).write_text(text.replace("log syslog", "log stderr"))
            command = ["ip", "netns", "exec", name, "bird", "-f", "-c", name, "-s", f"{name}.ctl"]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)).terminate)
        wait_for(lambda: next_hops() == set(hosts), "both hosts")
        for number, metric in ((12, 300), (11, 200)):
            hosts[number].ip(f"route add {route} {metric}")
            wait_for(lambda best=number: next_hops() == {best}, f"only the metric {metric}")
