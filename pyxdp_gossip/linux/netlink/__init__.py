# SPDX-License-Identifier: BSD-2-Clause
"""Queries, changes and monitors the kernel's links, routes, neighbours, sockets and tc filters.

Every function operates on the calling thread's network namespace. The commonly used functions,
such as `link()` and `resolve()`, are exported here.
"""

from pyxdp_gossip.linux.netlink.conntrack import ConntrackListener, tracked_connections
from pyxdp_gossip.linux.netlink.ethtool import (
    has_rx_vlan_offload,
    has_tx_checksum_offload,
    private_flags,
    rx_ring_size,
)
from pyxdp_gossip.linux.netlink.group_address import join_group_address, leave_group_address
from pyxdp_gossip.linux.netlink.interfaces import (
    Link,
    addresses_of,
    current_mtu,
    device_of,
    duplicates,
    first_address,
    index_of,
    interface_with,
    link,
    link_exists,
    lowest_devices,
    queues,
    stack_tx_queues,
    xdp_ports,
)
from pyxdp_gossip.linux.netlink.monitor import NetlinkMonitor
from pyxdp_gossip.linux.netlink.nat_rules import has_dnat_rules, ruleset_version
from pyxdp_gossip.linux.netlink.routes import (
    Neighbour,
    NextHop,
    gateway_ifindex,
    keep_neighbour,
    kept_neighbours,
    local_addresses,
    path_mtu,
    release_neighbour,
    resolve,
)
from pyxdp_gossip.linux.netlink.sock_diag import netns_cookie

__all__ = [
    "ConntrackListener",
    "Link",
    "Neighbour",
    "NetlinkMonitor",
    "NextHop",
    "addresses_of",
    "current_mtu",
    "device_of",
    "duplicates",
    "first_address",
    "gateway_ifindex",
    "has_dnat_rules",
    "has_rx_vlan_offload",
    "has_tx_checksum_offload",
    "index_of",
    "interface_with",
    "join_group_address",
    "keep_neighbour",
    "kept_neighbours",
    "leave_group_address",
    "link",
    "link_exists",
    "local_addresses",
    "lowest_devices",
    "netns_cookie",
    "path_mtu",
    "private_flags",
    "queues",
    "release_neighbour",
    "resolve",
    "ruleset_version",
    "rx_ring_size",
    "stack_tx_queues",
    "tracked_connections",
    "xdp_ports",
]
