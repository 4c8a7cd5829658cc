# SPDX-License-Identifier: BSD-2-Clause
"""Tests a host that announces its VIPs through FRR, with the unmodified file of examples/bgp."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.bgp import Bgp
from tests.box.bgp_hosts import ANNOUNCE, EXAMPLES, wait_hops
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.waiting import wait_for

DAEMONS = Path("/usr/lib/frr")
RELEASE_MIN = (10, 1)  # The first release that reads a separate routing table for both families.
HOST = 1


def release() -> tuple[int, ...]:
    """Returns the version of the installed FRR, or an empty tuple if there is none."""
    if not (DAEMONS / "bgpd").exists():
        return ()
    argv = [str(DAEMONS / "bgpd"), "--version"]
    output = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    found = re.search(r"version (\d+)\.(\d+)", output)
    assert found, output
    return tuple(map(int, found.groups()))


IN_OWN_FOLDER = 'mkdir -p /run/frr && mount --bind "$0" /run/frr && exec "$@"'
"""Runs a command with a private /run/frr, so that an FRR on this machine is not disturbed.

mgmtd creates its sockets in that folder, even if the other daemons use another one.
"""


def start_frr(box: LabBox) -> None:
    """Starts the daemons unconfigured, and then loads one file into all, as frrinit.sh does."""
    folder = box.host_folder(HOST) / "frr"
    folder.mkdir()
    shutil.chown(folder, "frr", "frr")
    (folder / "empty.conf").touch()
    there = ["--vty_socket", str(folder)]
    for name in ("mgmtd", "zebra", "bgpd"):
        argv = [str(DAEMONS / name), *there, "-z", str(folder / "zserv.api")]
        argv += ["-i", str(folder / f"{name}.pid")]
        argv += [] if name == "mgmtd" else ["-f", str(folder / "empty.conf")]
        alone = ["unshare", "--mount", "sh", "-c", IN_OWN_FOLDER, str(folder)]
        process = box.start_on_host(HOST, name, [*alone, *argv])
        process.wait_until((folder / f"{name}.vty").exists, "listening")
    (folder / "frr.conf").write_text((EXAMPLES / "frr.conf").read_text())

    def is_loaded() -> bool:
        load = ["vtysh", *there, "-f", str(folder / "frr.conf")]
        output = box.run_in(box.host_namespace(HOST), load)
        if "datastore locked" in output:  # mgmtd may still hold its lock just after the start.
            return False
        assert "%" not in output, output
        return True

    wait_for(is_loaded, "FRR to accept its configuration")


def give_vips_by_routes(box: LabBox) -> None:
    """Replaces the VIP addresses with local routes, as the example recommends.

    zebra ignores a route whose destination is an address of an interface.
    """
    for family, vip in ((4, f"{names.VIP4}/32"), (6, f"{names.VIP6}/128")):
        space = box.host_namespace(HOST)
        box.run_in(space, ["ip", f"-{family}", "addr", "del", vip, "dev", "lo"])
        box.run_in(space, ["ip", f"-{family}", "route", "add", "local", vip, "dev", "lo"])


@pytest.mark.full
@pytest.mark.skipif(release() < RELEASE_MIN, reason="needs FRR 10.1, which Debian 13 has")
def test_bgp_routes_follow_a_host_that_runs_frr(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    bgp = Bgp(box, (EXAMPLES / "bird-router.conf").read_text())
    give_vips_by_routes(box)
    start_frr(box)
    bgp.start_host(2, (EXAMPLES / "bird.conf").read_text())
    box.start_agents(settings=ANNOUNCE)
    wait_hops(bgp, 1, 2)
    assert "table 7946: 2 VIPs" in box.command(HOST, "doctor").stdout
    box.command(HOST, "drain")
    wait_hops(bgp, 2)
    box.command(2, "drain", "--force")
    wait_hops(bgp, 1, 2)
    box.command(HOST, "undrain")
    wait_hops(bgp, 1)
    box.command(HOST, "leave", "--withdraw", "--force")
    wait_hops(bgp, 2)
