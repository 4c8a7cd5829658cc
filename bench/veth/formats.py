# SPDX-License-Identifier: BSD-2-Clause
"""Measures the frame rate of each tunnel format against IP-in-IP, in the same rounds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from bench.veth.forward import BOUND_BY, row
from bench.veth.forwarders import Forwarder, tunnelling
from bench.veth.rounds import Effort, measure
from bench.veth.sender import send_method

TARGET: Final = "ratio >= 0.9"
PLANES: Final = ("xdp", "xsk")


def _of_plane(plane: str) -> tuple[Forwarder, ...]:
    def one(name: str, encapsulation: str, version: int = 4, **extra: Any) -> Forwarder:
        return tunnelling(f"ours-{plane}-{name}", encapsulation, version, plane=plane, **extra)

    return (
        one("ipip", "ipip"),
        one("gue", "gue"),
        one("geneve", "geneve"),
        one("vxlan", "vxlan"),
        one("ipip-ipv6", "ipip", 6),
        one("gue-ipv6", "gue", 6),
        one("gue-ipv6-zero-checksum", "gue", 6, udp_checksum=False),
    )


def run(
    seed: int, effort: Effort | None = None, planes: Sequence[str] = PLANES
) -> list[dict[str, Any]]:
    """Returns a row for each plane (XDP or AF_XDP) and tunnel format.

    Each format is compared with IP-in-IP over the same IP version.
    """
    effort = effort or Effort()
    rows = []
    for plane in planes:
        forwarders = _of_plane(plane)
        results = measure(forwarders, seed, effort)
        for name in (forwarder.name for forwarder in forwarders if "ipip" not in forwarder.name):
            peer = f"ours-{plane}-ipip" + ("-ipv6" if "ipv6" in name else "")
            compared = row(name, peer, results, effort)
            more = {"target": TARGET, "bound_by": BOUND_BY, "sender": send_method()}
            rows.append({**compared, **more})
    return rows
