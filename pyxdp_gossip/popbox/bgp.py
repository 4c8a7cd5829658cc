# SPDX-License-Identifier: BSD-2-Clause
"""Runs BIRD on the router and the hosts, so that BGP determines the next hops of each VIP.

A host announces the routes that its agent keeps in the kernel's routing table TABLE. Without
agents, a host announces both VIPs for as long as its BIRD runs.
"""

import json
import signal
import time
from collections.abc import Collection
from pathlib import Path

from pyxdp_gossip.popbox import commands, names
from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError
from pyxdp_gossip.popbox.processes import Process

TABLE = 7946
POLL_S = 0.02

_FAST_TIMERS = "connect delay time 1; connect retry time 1; error wait time 1, 1;"
"""Short BGP timers, so that a host is announced as soon as it has booted.

Longer timers would only serve to damp flapping links, which a box does not have.
"""

ROUTER = """\
log stderr all;
router id 10.8.0.1;
protocol device { }
protocol kernel { merge paths on limit 255; ipv4 { import none; export all; }; }
protocol kernel { merge paths on limit 255; ipv6 { import none; export all; }; }
filter vips {
	if (65535, 0) ~ bgp_community then bgp_local_pref = 0;
	accept;
}
protocol bgp hosts {
	local 10.8.0.1 as 65000;
	neighbor range 10.8.0.0/24 as 65010;
	ipv4 { import filter vips; export none; };
	ipv6 { import filter vips; export none; };
}
"""

_HOST = """\
log stderr all;
router id from "eth0";
protocol device {{ }}
ipv4 table vips4;
ipv6 table vips6;
{source}
filter vips {{
	if defined(krt_metric) && krt_metric > 100 then bgp_community.add((65535, 0));
	accept;
}}
protocol bgp uplink {{
	local as 65010;
	neighbor 10.8.0.1 as 65000;
	{soon}
	ipv4 {{ table vips4; import none; export filter vips; }};
	ipv6 {{ table vips6; import none; export filter vips; }};
}}
"""
_LEARNED = """\
protocol kernel {{
	kernel table {table}; learn;
	ipv{family} {{ table vips{family}; export none; }};
}}"""
_STATIC = "protocol static {{ ipv{family} {{ table vips{family}; }}; route {vip} blackhole; }}"


def host_config(*, with_agent: bool) -> str:
    """Returns BIRD's configuration, which is the same on every host.

    Args:
        with_agent: If true, BIRD learns the VIPs from the kernel's routing table TABLE. Otherwise
            it always announces both VIPs.
    """
    families = ((4, f"{names.VIP4}/32"), (6, f"{names.VIP6}/128"))
    source = _LEARNED if with_agent else _STATIC
    lines = [source.format(table=TABLE, family=family, vip=vip) for family, vip in families]
    return _HOST.format(source="\n".join(lines), soon=_FAST_TIMERS)


class Bgp:
    """The routing daemons of a box. They stop when the box is closed.

    Args:
        box: The box. Its router's static routes to the VIPs are removed.
        router: BIRD's configuration on the router.
    """

    def __init__(self, box: Box, router: str = ROUTER) -> None:
        commands.require_programs("bird", "birdc")
        self._box = box
        for family, vip in ((4, names.VIP4), (6, names.VIP6)):
            box.run_in(box.router_namespace(), ["ip", f"-{family}", "route", "flush", vip])
        process = box.start_on_router("bird", _command(box.folder, "router", router))
        process.wait_until((box.folder / "router.ctl").exists, "BIRD's control socket")
        self._hosts: dict[int, Process] = {}

    def start_host(self, host: int, config: str) -> None:
        """Starts BIRD on a host."""
        argv = _command(self._box.host_folder(host), "bird", config)
        self._hosts[host] = self._box.start_on_host(host, "bird", argv)

    def stop_host(self, host: int) -> None:
        """Stops BIRD on a host with SIGTERM, as systemd would. The host's routes are withdrawn."""
        self._hosts.pop(host).stop(signal.SIGTERM)

    def next_hops(self, vip: str) -> set[int]:
        """Returns the hosts that are currently next hops for a VIP in the router's kernel."""
        family = "-6" if ":" in vip else "-4"
        argv = ["ip", "-json", family, "route", "show", vip]
        routes = json.loads(self._box.run_in(self._box.router_namespace(), argv) or "[]")
        hops = [hop for route in routes for hop in route.get("nexthops", [route])]
        gateways = {hop.get("gateway") for hop in hops}
        addresses = {host: names.host_address(host) for host in self._box.host_ids}
        return {
            host for host, address in addresses.items() if gateways & {address.ipv4, address.ipv6}
        }

    def wait_next_hops(self, hosts: Collection[int], vip: str | None = None) -> None:
        """Waits until exactly these hosts are the router's next hops for a VIP.

        Raises:
            BoxError: The next hops still differ after PATIENCE_S.
        """
        wanted, deadline = set(hosts), time.monotonic() + PATIENCE_S
        while (found := self.next_hops(vip or self._box.vip)) != wanted:
            if time.monotonic() > deadline:
                raise BoxError(f"the router's next hops are {sorted(found)}, not {sorted(wanted)}")
            time.sleep(POLL_S)


def _command(folder: Path, name: str, config: str) -> list[str]:
    path = folder / f"{name}.conf"
    path.write_text(config)
    control = folder / f"{name}.ctl"
    control.unlink(missing_ok=True)  # An earlier BIRD process may have left its socket behind.
    return ["bird", "-f", "-c", str(path), "-s", str(control), "-P", str(folder / f"{name}.pid")]
