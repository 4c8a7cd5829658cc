# SPDX-License-Identifier: BSD-2-Clause
"""Holds the sample values with which docs/reference/monitoring.md shows the problems' messages."""

from __future__ import annotations

import errno
import os
from typing import Final

from pyxdp_gossip.gossip.events import UnreachableReason
from pyxdp_gossip.linux.bpf.kfuncs import Obstacle
from pyxdp_gossip.linux.drivers.zero_copy_faults import USE_COPY_MODE

VIP: Final = "198.51.100.1"
TCP_SERVICE: Final = f"tcp {VIP}:443"
UDP_SERVICE: Final = f"udp {VIP}:443"

COMMON: Final[dict[str, object]] = {
    "address": "10.8.0.17",
    "count": 3,
    "gossip_traffic": "UDP port 6079 between the hosts",
    "host": 7,
    "ids": 7,
    "interface": "eth0",
    "interfaces": "eth0",
    "percent": 97,
    "services": TCP_SERVICE,
}
"""The samples that suit most problems, by placeholder."""

BY_CODE: Final[dict[str, dict[str, object]]] = {
    "unowned_strays": {"count": 40},
    "clients_unseen": {
        "name": "eth1",
        "advice": 'set [host] interfaces = ["eth0", "eth1"] without `interface`, and restart the '
        "agent",
    },
    "hosts_missing": {"total": 4},
    "members_invalid": {
        "reason": "/run/pop/members:2: '10.8.0' is not an IP address or a host name"
    },
    "way_to_{host}": {"reason": UnreachableReason.DEAF.value, "tunnel_traffic": "UDP port 6080"},
    "way_from_{host}": {"sender": "XDP program"},
    "service_missing": {"services": f"{TCP_SERVICE} (3 of 4 hosts serve it)"},
    "flood_group_differs": {"group": "239.192.7.2"},
    "clock": {"offset": 800, "ahead_or_behind": "ahead"},
    "interface_down": {"commands": "`ip link set dev eth0 up`"},
    "address_duplicate": {"addresses": "2001:db8:100::1"},
    "vip_gone": {"address": VIP},
    "proxy_down": {"reason": "http://127.0.0.1:8080/health: connection refused"},
    "no_ready_host": {"reason": "the end of its drain"},
    "not_announced": {"reason": f"another program has a route to {VIP} in table 7946"},
    "route_deleted": {"vips": VIP, "table": 7946},
    "ready_file": {"path": "/run/pyxdp-gossip/ready", "reason": os.strerror(errno.EROFS)},
    "taker_failing": {"hosts": "host 7"},
    "too_big": {"size": 1544},
    "merged_lost": {"commands": "ethtool -K eth0 gro off lro off rx-gro-hw off"},
    "answers_unseen": {"services": UDP_SERVICE},
    "over_budget": {"count": 12000},
    "no_af_xdp": {
        "reason": "zero-copy mode is refused on eth0: before Linux 6.3, the ice driver may crash "
        "if an AF_XDP socket and the XDP program both send",
        "remedy": USE_COPY_MODE,
    },
    "conntrack_unavailable": {
        "reason": Obstacle.NOT_LOADED.reason,
        "remedy": Obstacle.NOT_LOADED.remedy,
    },
    "module_missing": {"services": UDP_SERVICE, "modules": "sch_ingress cls_bpf"},
    "no_descriptors": {"reason": os.strerror(errno.EMFILE)},
    "service_skipped": {
        "name": "default/web",
        "reason": "it has no TCP or UDP port on an external address that is routed to the nodes",
    },
}
"""The samples of one problem, which override the common ones."""
