# SPDX-License-Identifier: BSD-2-Clause
"""Provides a UDP server's link, on which the test plays the routers and all clients."""

import errno
import os
import socket
import time
from contextlib import contextmanager
from pathlib import Path

from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.waiting import WAIT_TIMEOUT_S

SERVER_MAC, ROUTER_MAC, OTHER_ROUTER_MAC, NEIGHBOUR_MAC, FORWARDER_MAC = (
    f"02:00:00:00:00:0{number}" for number in (7, 1, 2, 3, 4)
)
SERVER = {4: "10.9.0.7", 6: "fd09::7"}
NEIGHBOUR = {4: "10.9.0.3", 6: "fd09::3"}
REMOTE = {4: "203.0.113.9", 6: "2001:db8::9"}  # This client is behind the default route.
BEHIND_OTHER_ROUTER = {4: "10.20.0.9", 6: "fd20::9"}
BEHIND_TUNNEL = {4: "10.30.0.9", 6: "fd30::9"}  # The route to this client has an MTU of 1300.
UNROUTABLE = {4: "10.40.0.9", 6: "fd40::9"}
CLIENT_PORT = 4000
ETH_P_ALL = 3

ROUTES = f"""
link set {FAR} address {SERVER_MAC} arp on
addr add 10.9.0.7/24 brd + dev {FAR}
addr add fd09::7/64 dev {FAR} nodad
route add default via 10.9.0.1
route add default via fd09::1
route add 10.20.0.0/16 via 10.9.0.2
route add fd20::/16 via fd09::2
route add 10.30.0.0/16 via 10.9.0.1 mtu 1300
route add fd30::/16 via fd09::1 mtu 1300
route add unreachable 10.40.0.0/16
route add unreachable fd40::/16
"""


def request(client, port, payload, mac=ROUTER_MAC, client_port=CLIENT_PORT):
    """Returns a client's plain datagram to the server."""
    ip = IPv6(src=client, dst=SERVER[6]) if ":" in client else IP(src=client, dst=SERVER[4])
    return Ether(src=mac, dst=SERVER_MAC) / ip / UDP(sport=client_port, dport=port) / payload


def samples_max(since):
    """Returns how many datagrams of a new flow may have taken the stack in one direction.

    Two earn the first lease, and one renews it every 1.25 s.
    """
    return 2 + int((time.monotonic() - since + 0.02) / 1.25)  # The coarse clock lags by a tick.


def wait_for_softirqs():
    """Lets this CPU finish the frames that were sent, if it has left them to ksoftirqd."""
    os.sched_yield()


class Link:
    """The server's namespace, and a packet socket at the other end of its link."""

    def __init__(self, server, wire):
        self.server, self._wire = server, wire
        self._marker = server.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)

    def send(self, *frames):
        for frame in frames:
            try:
                self._wire.send(bytes(frame))
            except OSError as error:  # A veth drops a frame that is 5 bytes above its peer's MTU.
                assert (error.errno, len(frame) > 1518) == (errno.ENOBUFS, True)  # noqa: PT017

    def sent_by_server(self):
        """Returns the UDP frames, also fragments, that the server has sent since the last call."""
        self._marker.sendto(b"end of the frames", (NEIGHBOUR[4], 9))
        frames = []
        while not (frame := self._wire.recv(2000)).endswith(b"end of the frames"):
            is_udp = frame[23] == 17 if frame[12:14] == b"\x08\0" else frame[20] in (17, 44)
            if frame[6:12].hex(":") == SERVER_MAC and is_udp:
                frames.append(frame)
        return frames

    def through_stack(self):
        """Returns how many datagrams the server's stack has received and sent."""
        read = Path.read_text
        four, six = (
            self.server.run(read, Path(f"/proc/thread-self/net/{name}"))
            for name in ("snmp", "snmp6")
        )
        names, values = (line.split() for line in four.splitlines() if line.startswith("Udp:"))
        counts = dict(zip(names, values, strict=True)) | dict(map(str.split, six.splitlines()))
        return tuple(
            int(counts[name]) + int(counts[f"Udp6{name}"])
            for name in ("InDatagrams", "OutDatagrams")
        )


@contextmanager
def linked(netns):
    """Yields a `Link`. The calling thread stays on one CPU, which keeps the frames in order."""
    pair = make_pair(netns, queues=1)
    pair.near.ip(f"link set {NEAR} mtu 1600")
    pair.far.exec(f"sysctl -qw net.ipv6.conf.{FAR}.accept_dad=0 net.ipv6.conf.{FAR}.disable_ipv6=0")
    pair.far.exec(f"ethtool -K {FAR} tx off")
    for line in ROUTES.strip().splitlines():
        pair.far.ip(line)
    for number, mac in enumerate((ROUTER_MAC, OTHER_ROUTER_MAC, NEIGHBOUR_MAC, FORWARDER_MAC), 1):
        for prefix in ("10.9.0.", "fd09::"):
            pair.far.ip(f"neigh replace {prefix}{number} lladdr {mac} dev {FAR}")
    cpus = os.sched_getaffinity(0)
    with pair.near.run(socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.setsockopt(socket.SOL_SOCKET, 33, 32 << 20)  # SO_RCVBUFFORCE
        wire.bind((NEAR, ETH_P_ALL))
        wire.settimeout(WAIT_TIMEOUT_S)
        link = Link(pair.far, wire)
        os.sched_setaffinity(0, {sorted(cpus)[os.getpid() % len(cpus)]})
        try:
            yield link
        finally:
            os.sched_setaffinity(0, cpus)
            link._marker.close()
