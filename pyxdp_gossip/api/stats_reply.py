# SPDX-License-Identifier: BSD-2-Clause
"""Writes and reads the reply to the request "stats", which may cover thousands of services.

    request  {"do": "stats", "list_id": ""}
    reply    {"counters": {...}, "list_id": "5f0c", "strays": [0, 7], "misses": [0, 0],
              "list": [["198.51.100.1", 80, "tcp", false, "on", null], [...]]}

The reply omits "list" if the request has its id.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from operator import is_
from typing import Any

from pyxdp_gossip.addresses import format_address
from pyxdp_gossip.forward.stats import SENTENCES, ServiceCountsCache, Statistics
from pyxdp_gossip.session import Service


def _describe(service: Service) -> list[Any]:
    vip = format_address(service.vip)
    return [vip, service.port, service.protocol, service.quic, service.forward, service.sessions]


class StatsWriter:
    """The agent's side. Any thread may call it."""

    def __init__(self) -> None:
        self._listed: tuple[list[Service], str] = [], "empty"

    def reply(self, stats: Statistics, request: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the reply as JSON values."""
        services, counts = list(stats.services), stats.services.values()
        reply: dict[str, Any] = {"counters": stats.as_dict()}
        reply["list_id"] = self._id_of(services)
        reply["strays"] = [each.strays for each in counts]
        reply["misses"] = [each.misses for each in counts]
        if reply["list_id"] != request.get("list_id"):
            reply["list"] = list(map(_describe, services))
        return reply

    def _id_of(self, services: list[Service]) -> str:
        """Compares by identity, because equal services may differ in attributes like `forward`."""
        listed, list_id = self._listed
        if len(listed) != len(services) or not all(map(is_, listed, services)):
            list_id = os.urandom(8).hex()  # A counter would repeat after a restart.
            self._listed = services, list_id
        return list_id


class StatsReader:
    """The client's side. Any thread may call it."""

    def __init__(self) -> None:
        self._known = "", ServiceCountsCache(())

    def read(self, send: Callable[..., Any]) -> Statistics:
        """Requests the statistics through `send`, which has the arguments of a request."""
        list_id, cache = self._known
        reply = send("stats", list_id=list_id)
        if "list" in reply:
            cache = ServiceCountsCache(Service(*row) for row in reply["list"])
            self._known = reply["list_id"], cache
        counts = list(zip(reply["strays"], reply["misses"], strict=True))
        # An agent of a later release may have more counters.
        counters = {name: count for name, count in reply["counters"].items() if name in SENTENCES}
        return Statistics(counters, cache.mapping(counts))
