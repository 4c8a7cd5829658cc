# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the example BIRD router uses every host that announces a VIP as a next hop."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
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
