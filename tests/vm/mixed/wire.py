# SPDX-License-Identifier: BSD-2-Clause
"""Sends numbered packets to the guest's NIC, and checks each one that a program sends on."""

import socket
import struct
import threading
from collections import Counter

from pyxdp_gossip.popbox.namespaces import call_inside
from tests.vm.mixed.programs import CLIENT, CLIENT_PORTS, OWNER_MAC, PORT, VIP
from tests.vm.mixed.world import ADDRESS, TAP
from tests.vm.remote import DEVICE
from tests.waiting import wait_for

ETH_P_ALL, SO_RCVBUFFORCE = 3, 33
STEP = 200  # This fits into the RX ring of either NIC.
ETHERNET = bytes.fromhex(ADDRESS.mac.replace(":", "") + "0200000000fe0800")
OWNER = bytes.fromhex(OWNER_MAC.replace(":", ""))
ENDS = socket.inet_aton(CLIENT) + socket.inet_aton(VIP)


def packet(number):
    """Returns an IP packet whose length, port and content follow from its number."""
    payload = struct.pack("!I", number) * (2 + number * 7 % 300)
    header = struct.pack("!BBHHHBB", 0x45, 0, 40 + len(payload), 0, 0x4000, 64, 6)
    checksum = 0xFFFF - sum(struct.unpack("!9H", header + ENDS)) % 0xFFFF
    port = CLIENT_PORTS[number % len(CLIENT_PORTS)]
    tcp = struct.pack("!HHIIBBH4x", port, PORT, number, 1, 0x50, 0x10, 1024)
    return header + checksum.to_bytes(2) + ENDS + tcp + payload


class Wire:
    """The far end of the guest's NIC.

    Attributes:
        seen: how often each packet has returned intact.
        damaged: the number of other frames that the program has sent.
    """

    def __init__(self, pop):
        router, kind = pop.box.router_namespace(), (socket.AF_PACKET, socket.SOCK_RAW)
        self._socket = call_inside(router, socket.socket, *kind, socket.htons(ETH_P_ALL))
        call_inside(router, self._socket.bind, (TAP, ETH_P_ALL))
        self._socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 128 << 20)
        self._socket.settimeout(0.1)
        self._guest = pop.guest
        self.sent, self.seen, self.damaged = 0, Counter(), 0
        self._closing, self._reader = threading.Event(), threading.Thread(target=self._read)
        self._reader.start()

    def close(self):
        self._closing.set()
        self._reader.join()
        self._socket.close()

    def _read(self):
        while not self._closing.is_set():
            try:
                frame = self._socket.recv(4096)
            except TimeoutError:
                continue
            if frame[:6] == ETHERNET[:6] or (frame[:6] != OWNER and ENDS not in frame):
                continue
            number = int.from_bytes(frame[-4:])
            if frame[:6] == OWNER and frame.endswith(packet(number)):
                self.seen[number] += 1
            else:
                self.damaged += 1

    def send(self, count):
        for number in range(self.sent, self.sent + count):
            self._socket.send(ETHERNET + packet(number))
        self.sent += count

    def burst(self, count):
        """Sends packets as fast as the driver takes them. The NIC would drop further ones."""

        def taken():
            return int(
                self._guest.ask("read", path=f"/sys/class/net/{DEVICE}/statistics/rx_packets")
            )

        for start in range(0, count, STEP):
            step, before = min(STEP, count - start), taken()
            self.send(step)
            wait_for(lambda due=before + step: taken() >= due, "the driver")

    def missing(self, first):
        """Returns how many packets from this number on have not returned."""
        return sum(not self.seen[number] for number in range(first, self.sent))

    def wait_for_link(self):
        """Waits until a packet returns, because igb resets its link for each socket."""
        wait_for(lambda: self.send(1) or self.seen, "the link", poll_s=0.1)
        self.exchange(1)

    def exchange(self, count):
        """Sends packets, and waits until all of them have returned."""
        numbers = range(self.sent, self.sent + count)
        self.send(count)
        wait_for(lambda: all(self.seen[n] for n in numbers), "the packets", poll_s=0.002)
