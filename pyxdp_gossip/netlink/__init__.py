# SPDX-License-Identifier: BSD-2-Clause
"""The kernel's routes, neighbours, devices, sockets and filters, asked and followed over netlink.

Every function speaks to the network namespace that the calling thread is in.
"""

from pyxdp_gossip.netlink.conntrack import TrackedListener, tracked_connections
from pyxdp_gossip.netlink.follower import Follower
from pyxdp_gossip.netlink.interfaces import (
    Link,
    device_of,
    duplicates,
    first_address,
    has_joined,
    interface_with,
    is_there,
    join_group_address,
    leave_group_address,
    leaves_checksums_open,
    link,
    lowest_devices,
    merges_packets,
    queues,
    takes_tags_off,
)
from pyxdp_gossip.netlink.nat_rules import translates_destinations
from pyxdp_gossip.netlink.routes import (
    Neighbour,
    NextHop,
    keep_neighbour,
    kept_neighbours,
    local_ones,
    path_mtu,
    release_neighbour,
    resolve,
    way_to_router,
)
from pyxdp_gossip.netlink.sock_diag import netns_cookie
from pyxdp_gossip.netlink.tc_filter import (
    attach_filter,
    detach_filter,
    earlier_egress_filters,
    has_filter,
    has_ingress_qdisc,
)

__all__ = [
    "Follower",
    "Link",
    "Neighbour",
    "NextHop",
    "TrackedListener",
    "attach_filter",
    "detach_filter",
    "device_of",
    "duplicates",
    "earlier_egress_filters",
    "first_address",
    "has_filter",
    "has_ingress_qdisc",
    "has_joined",
    "interface_with",
    "is_there",
    "join_group_address",
    "keep_neighbour",
    "kept_neighbours",
    "leave_group_address",
    "leaves_checksums_open",
    "link",
    "local_ones",
    "lowest_devices",
    "merges_packets",
    "netns_cookie",
    "path_mtu",
    "queues",
    "release_neighbour",
    "resolve",
    "takes_tags_off",
    "tracked_connections",
    "translates_destinations",
    "way_to_router",
]
