# SPDX-License-Identifier: BSD-2-Clause
"""Names the files of examples/bgp, waits for a router's next hops, and stops a host's proxy."""

from __future__ import annotations

import signal
from pathlib import Path

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.bgp import TABLE, Bgp
from tools.paths import ROOT

EXAMPLES = ROOT / "examples" / "bgp"
ANNOUNCE = {"announce": {"table": TABLE, "hold_down_s": 1}}
VIPS = (names.VIP4, names.VIP6)


def wait_hops(bgp: Bgp, *hosts: int) -> None:
    for vip in VIPS:
        bgp.wait_next_hops(hosts, vip)


def stop_proxy(box: Box, host: int) -> list[str]:
    """Stops a host's nginx, and returns the command that starts it again."""
    (found,) = [process for process in box.processes_on(host) if process.name.startswith("nginx")]
    argv = Path(f"/proc/{found.pid}/cmdline").read_text()
    found.stop(signal.SIGTERM)
    config = box.host_folder(host) / "nginx.conf"
    assert str(config) in argv
    return ["nginx", "-p", str(config.parent), "-c", str(config), "-e", "stderr"]
