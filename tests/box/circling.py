# SPDX-License-Identifier: BSD-2-Clause
"""Detects packets that circle between the hosts of a box, which no client would notice."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Final

from pyxdp_gossip._native import QUEUE_BYTES, QUEUES
from pyxdp_gossip.agent.dataplane.maps.counters import read_counters
from pyxdp_gossip.agent.dataplane.maps.pins import LAYOUT_ID, pinned_map, read_stamp
from pyxdp_gossip.forward.stats import NAMES, VERDICTS
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError
from pyxdp_gossip.popbox import Box, names
from tests.box.host_maps import pins_of

TRIPS_MAX: Final = 3  # A SYN may be forwarded, returned, and then handed off.
REPLIES: Final = {"probe_answered", "too_big_answered"}
SENT_ON: Final = {name for name, action in VERDICTS.items() if action == "tx"} - REPLIES


def _sent_on_by(host: int) -> int:
    """Reads the pinned counters, which needs no agent. Those of another layout count as 0."""
    pins = pins_of(host)
    with (
        suppress(AdoptionError),
        pinned_map(pins, "stamp") as stamp,
        pinned_map(pins, "counters") as counters,
        pinned_map(pins, "queues") as queues,
        queues.memory() as memory,
    ):
        if read_stamp(stamp).layout == LAYOUT_ID:
            counts = read_counters(counters, bytearray(memory[: QUEUES * QUEUE_BYTES]))
            return sum(count for name, count in zip(NAMES, counts, strict=True) if name in SENT_ON)
    return 0


def sent_on(box: Box) -> int:
    """Returns how many packets the hosts have forwarded, flooded, returned or handed off."""
    return sum(map(_sent_on_by, box.host_ids))


def circling(box: Box) -> list[str]:
    """Returns a message if that is more than a small multiple of the clients' packets."""
    trips = sent_on(box)
    links = json.loads(box.run_in(box.router_namespace(), ["ip", "-j", "-s", "link"]))
    ports = set(map(names.client_port, box.client_ids))
    packets = sum(link["stats64"]["rx"]["packets"] for link in links if link["ifname"] in ports)
    text = f"the clients' {packets} packets were sent on {trips} times"
    return [text] if trips > TRIPS_MAX * packets else []
