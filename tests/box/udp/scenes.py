# SPDX-License-Identifier: BSD-2-Clause
"""Lists the scenes in which a host could take or keep a UDP client that is not its own."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from tests.box.udp import datagrams, ike, quic, sip
from tests.box.udp.pop import Scene

SCENES: Final[Mapping[str, Scene]] = {
    "SIPp, a host is added": sip.host_is_added,
    "strongSwan, a host is added": ike.host_is_added,
    "a second host sends": datagrams.second_host_sends,
    "nginx on 8443, a route flaps": partial(quic.route_flaps, port=8443),
    "nginx on 8443, a link flaps": partial(quic.route_flaps, port=8443, loses_link=True),
    "nginx on 443, a link flaps": partial(quic.route_flaps, port=443, loses_link=True),
    "nginx on 443, a route flaps under new agents": partial(
        quic.route_flaps, port=443, agents_start_late=True
    ),
    "dnsdist fails with errors, with a check": partial(datagrams.server_fails, fault="errors"),
    "dnsdist hangs, with a check": partial(datagrams.server_fails, fault="hangs"),
    "dnsdist fails and is stopped, no check": partial(datagrams.server_fails, fault="stopped"),
    "new ports, 5 % of frames lost": partial(quic.frames_are_lost, percent=5, count=240),
    "new ports, all floods lost for 3 s": quic.floods_are_lost,
    "two connections on one socket, a drain": quic.one_socket,
}
