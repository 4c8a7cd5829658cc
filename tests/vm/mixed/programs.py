# SPDX-License-Identifier: BSD-2-Clause
"""Programs on the library that run in the guest, in zero-copy mode: `programs KIND [FRAMES]`."""

import sys
from array import array
from contextlib import suppress

import pyxdp_gossip as xg

DEVICE, VIP, CLIENT, PORT = "xg0", "198.51.100.1", "203.0.113.9", 443
CLIENT_PORTS = range(20000, 60000, 619)
OWNER_MAC = "02:00:00:00:00:07"


def forward(sockets):
    services, table = [f"{VIP}:{PORT}"], xg.SessionTable(4, sessions=1000)
    for port in CLIENT_PORTS:
        table.put(xg.session_key(f"{CLIENT}:{port} -> {VIP}:{PORT}", services), 7)
    template = xg.HeaderTemplate.build(
        source="10.8.0.13", destination="10.8.0.17", source_mac="02:00:00:00:00:03",
        destination_mac=OWNER_MAC, tunnel_port=6080, mtu=1500, cookie=bytes(8),
    )  # fmt: skip
    forwarder = xg.Forwarder.build(3, services, table, templates={7: template})
    places = array("Q", bytes(16 * 256))
    while True:
        forwarder.run(sockets, places)


def reflect(sockets):
    for packet in sockets.packets():
        packet[:6] = bytes.fromhex(OWNER_MAC.replace(":", ""))
        sockets.send(packet)


def hoard(sockets):
    """Keeps every packet, as a program with an unbounded queue does."""
    kept = []
    for packet in sockets.packets():
        kept.append(packet)
        print(f"kept {len(kept)}\n" * (len(kept) % 1000 == 0), end="")


def main(kind, frames=None):
    frames = frames and int(frames)
    if kind == "udp":
        with xg.UdpSocket.open(DEVICE, PORT, mode="zero-copy") as server:
            print("ready")
            for datagram in server.datagrams():
                datagram.reply(datagram.payload)
    wanted = {} if kind == "unfiltered" else {"tcp": PORT, "address": VIP}
    with xg.XskSockets.open(DEVICE, mode="zero-copy", frames=frames, **wanted) as sockets:
        print("ready")
        with suppress(KeyboardInterrupt):
            {"reflect": reflect, "hoard": hoard}.get(kind, forward)(sockets)
        print("lost", sockets.statistics().lost)


if __name__ == "__main__":
    main(*sys.argv[1:])
