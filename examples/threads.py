# SPDX-License-Identifier: BSD-2-Clause
"""Forwards one known session to host 7, with a thread for each RX queue, until Ctrl-C."""

import argparse
from array import array
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import suppress

import pyxdp_gossip as xg

BURST = 256
IDLE_S = 300
SERVICES = ["198.51.100.1:443"]
TO_HOST_7 = xg.HeaderTemplate.build(
    source="10.8.0.13",
    destination="10.8.0.17",
    source_mac="02:00:00:00:00:03",
    destination_mac="02:00:00:00:00:07",
    mtu=1500,
    cookie=bytes(8),
)


def build(table: xg.SessionTable) -> xg.Forwarder:
    return xg.Forwarder.build(3, SERVICES, table, templates={7: TO_HOST_7})


def serve(table: xg.SessionTable, socket: xg.XskSocket) -> None:
    """Forwards the frames of one queue, and drops those of unknown sessions."""
    forwarder, places = build(table), array("Q", bytes(16 * BURST))
    while True:
        forwarder.run(socket, places)  # This raises ValueError once the socket is closed.


def forward(interface: str) -> None:
    table = xg.SessionTable(4, sessions=1000)
    table.put(xg.session_key("203.0.113.9:51000 -> 198.51.100.1:443", SERVICES), 7)
    sockets = build(table).open_sockets(interface)
    # The sockets close first, because nothing else ends the threads.
    with ThreadPoolExecutor(len(sockets)) as threads, sockets:
        workers = [threads.submit(serve, table, socket) for socket in sockets]
        print("ready", flush=True)
        while not (failed := wait(workers, IDLE_S, FIRST_EXCEPTION).done):
            table.remove_idle()
        failed.pop().result()  # This raises the thread's exception.


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
try:
    with suppress(KeyboardInterrupt):
        forward(parser.parse_args().interface)
except (xg.HostError, ValueError) as error:
    parser.error(str(error))
