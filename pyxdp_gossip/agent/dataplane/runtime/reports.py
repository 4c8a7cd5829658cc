# SPDX-License-Identifier: BSD-2-Clause
"""Reads what the BPF programs report: events, counters and the services' sockets."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from pyxdp_gossip.agent.dataplane.maps.counters import ServiceCountsReader, read_counters
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.outcomes import Outcomes, read_outcomes
from pyxdp_gossip.agent.dataplane.programs.socket_reader import read_sockets
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.forward.stats import NAMES, Statistics
from pyxdp_gossip.session import Service


class ProgramReports:
    """The programs' counters, and the descriptors that signal their events.

    Args:
        settings: Returns the settings with the current services.
    """

    def __init__(self, settings: Callable[[], DataplaneSettings], maps: HostMaps) -> None:
        self._settings, self._maps = settings, maps
        self._service_reader: tuple[object, ServiceCountsReader] = None, ServiceCountsReader({})

    @property
    def socket_events_fd(self) -> int:
        """A descriptor that is readable while socket events are pending."""
        return self._maps.by_name["socket_events"].fd

    @property
    def packet_events_fd(self) -> int:
        """A descriptor that is readable while packet events are pending."""
        return self._maps.by_name["packet_events"].fd

    @property
    def anomalies_fd(self) -> int:
        """A descriptor that becomes readable when too many anomaly events are pending."""
        return self._maps.by_name["anomalies"].fd

    def _counters(self) -> tuple[int, ...]:
        """Reads all counters, in the order of NAMES, with one system call."""
        return read_counters(self._maps.by_name["counters"], self._maps.queues)

    def socket_events_lost(self) -> int:
        """Returns the number of lost socket events. After a loss, the sockets must be rescanned."""
        return self.total(["socket_events_lost"])

    def total(self, names: Iterable[str]) -> int:
        """Returns the sum of some counters. Unlike `statistics`, it reads no service's counts."""
        counters = self._counters()
        return sum(counters[NAMES.index(name)] for name in names)

    def totals(self) -> dict[str, int]:
        """Returns all counters by name. It reads no service's counts either."""
        return dict(zip(NAMES, self._counters(), strict=True))

    def statistics(self) -> Statistics:
        """Returns a snapshot of the counters of the XDP program and of all loops."""
        settings, (followed, reader) = self._settings(), self._service_reader
        if settings.services is not followed:  # Each change replaces the mapping.
            reader = ServiceCountsReader(settings.by_slot)
            self._service_reader = settings.services, reader
        services = reader.read(self._maps.by_name["service_counts"])
        return Statistics.from_per_cpu([(value,) for value in self._counters()], services)

    def outcomes(self) -> dict[Service, Outcomes]:
        """Returns each service's counts of kept connections and sent resets on this host."""
        return read_outcomes(self._maps.outcomes.rows, self._settings().by_slot)

    def read_sockets(self) -> Iterator[bytes]:
        """Reads the services' connections, as `socket_reader.read_sockets` describes."""
        return read_sockets(self._maps.sessions)

    @property
    def is_limited_to_cgroup(self) -> bool:
        """Whether the sockops program only covers the sockets of one configured cgroup."""
        return self._settings().config.dataplane.cgroup is not None

    def unmark_closed(self, records: bytes) -> None:
        """Removes sessions from the map `strayed`, if the BPF programs do not see their close.

        That map marks the local sessions that had strays. `records` has `struct xg_event` items.
        """
        self._maps.outcomes.unmark_closed(records)
