# SPDX-License-Identifier: BSD-2-Clause
"""Gives the hosts of a box DNAT rules."""

import socket

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.waiting import WAIT_TIMEOUT_S

PORT = 8080
SERVICE = {"vip": names.VIP4, "port": PORT, "protocol": "tcp"}
PUBLISHED = f"tcp dport {PORT} dnat to {names.VIP4}:80"
UNRELATED = "tcp dport 9100 dnat to 172.17.0.2"
OPAQUE = "meta mark 77 dnat to 172.17.0.2"  # This matches no packet, which the agent cannot know.


def set_rules(box, host, *rules):
    """Replaces a host's rules. Like Docker's, they also apply to its own connections."""
    lines = ["flush ruleset", "add table ip box"]
    for hook in ("prerouting", "output"):
        lines.append(f"add chain ip box {hook} {{ type nat hook {hook} priority -100; }}")
        lines += [f"add rule ip box {hook} {rule}" for rule in rules]
    box.run_in(box.host_namespace(host), ["nft", "-f", "-"], "\n".join([*lines, ""]))


def is_accepted(box, host, port=PORT):
    """Returns whether a client can connect while this host is the only next hop."""
    box.set_next_hops([host])
    with inside(box.client_namespace(1)), socket.socket() as client:
        client.settimeout(WAIT_TIMEOUT_S)
        return client.connect_ex((names.VIP4, port)) == 0
