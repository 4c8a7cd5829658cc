# SPDX-License-Identifier: BSD-2-Clause
"""Looks up and encapsulates strays without a copy, from a Python loop over the public API.

Usage: `python -m bench.library.in_place INTERFACE SERVICE KEYS TEMPLATE [run]`. The two files hold
the keys of one owner's IPv4 sessions, and its packed template. With `run`, the program calls
`Forwarder.run` instead of three methods for each burst. It runs until SIGTERM.
"""

from __future__ import annotations

import signal
import sys
from array import array
from contextlib import suppress
from pathlib import Path
from typing import Final

from bench.nic.reflector import opened
from pyxdp_gossip import Forwarder, HeaderTemplate, SessionTable, XskSocket

OWN_HOST, OWNER = 1, 2
KEY_BYTES: Final = 8
BURST: Final = 256  # As in the manual. The forwarder still looks up 64 sessions at a time.


def forwarder_for(service: str, keys: bytes, template: HeaderTemplate) -> Forwarder:
    """Returns a forwarder that sends these sessions to their owner."""
    table4 = SessionTable(sessions=len(keys) // KEY_BYTES)
    table4.put_burst(keys, OWNER)
    return Forwarder.build(OWN_HOST, [service], table4, templates={OWNER: template})


def forward(socket: XskSocket, forwarder: Forwarder) -> None:
    """Sends every stray from the buffer in which it arrived."""
    places, memory = memoryview(array("Q", bytes(16 * BURST))), socket.memory
    while count := socket.receive_into(places):
        sent = forwarder.forward_in_place(memory, places[: 2 * count])
        socket.send_from(places[: 2 * sent])


def run(socket: XskSocket, forwarder: Forwarder) -> None:
    """Does the same without returning to Python."""
    places = array("Q", bytes(16 * BURST))
    while True:
        forwarder.run(socket, places)


def main(interface: str, service: str, keys_path: str, template_path: str, how: str = "") -> None:
    template = HeaderTemplate.unpack(Path(template_path).read_bytes())
    if template is None:
        raise SystemExit(f"{template_path} holds no template")
    forwarder = forwarder_for(service, Path(keys_path).read_bytes(), template)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), opened(interface) as socket:
        (run if how == "run" else forward)(socket, forwarder)


if __name__ == "__main__":
    main(*sys.argv[1:])
