# SPDX-License-Identifier: BSD-2-Clause
"""Gives another process a read-only snapshot of a running agent's tables.

The snapshot is a copy of the pinned maps. The copy may miss an entry that the agent is moving to
another bucket at that moment. To find such an entry, take a second snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyxdp_gossip._native import (
    NO_TEMPLATE,
    QUEUE_BYTES,
    QUEUES,
    QUIC_LAYOUT_BYTES,
    QUIC_LAYOUTS,
    STAMP_MAGIC,
    ConfigStruct,
    OwnerStates,
    SessionTable,
    StampStruct,
    queue_progress,
)
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.live_explain import explain_live, receiver_of
from pyxdp_gossip.agent.dataplane.maps.counters import ServiceCountsReader, read_counters
from pyxdp_gossip.agent.dataplane.maps.outcomes import Outcomes, read_outcomes
from pyxdp_gossip.agent.dataplane.maps.pins import (
    CACHES,
    LAYOUT_ID,
    MapPins,
    check_stamp,
    pinned_map,
    read_stamp,
)
from pyxdp_gossip.agent.dataplane.maps.services import read_services
from pyxdp_gossip.agent.dataplane.maps.udp_maps import resolve_auto
from pyxdp_gossip.agent.dataplane.programs import link_pins
from pyxdp_gossip.agent.formats.hand_off_rules import HandOffRules
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.explanation import Explanation
from pyxdp_gossip.forward.forwarder import Forwarder, pack_services, unpack_layouts, unpack_services
from pyxdp_gossip.forward.quic_lb import QuicLb
from pyxdp_gossip.forward.stats import Statistics
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError, BpfMap, BpfObject
from pyxdp_gossip.session import Service


@dataclass(frozen=True, slots=True)
class LiveTables:
    """A snapshot of a host's tables. Sockets and the clients' state are read when needed.

    Attributes:
        host: The host id.
        config: The configuration that the programs read.
        services: (n * 24,) bytes, an array of `struct xg_service` in slot order.
        templates: (n * 128,) bytes, an array of `struct xg_template`.
        flood: The index of the flood template in `templates`, or None.
        tables: Maps each address family to its session table.
        peers: The address and cookies of each host whose tunnel packets are accepted.
        quic: The QUIC-LB layouts, which define how a connection id encodes its host.
        hand_off: The rules by which new connections are handed to other hosts.
    """

    host: int
    config: ConfigStruct
    forwarder: Forwarder
    services: bytes
    owners: OwnerStates
    templates: bytes
    flood: int | None
    tables: Mapping[int, SessionTable]
    peers: Mapping[int, tuple[Address, PeerCookies]]
    quic: tuple[QuicLb, ...]
    hand_off: HandOffRules
    _query_fd: int
    _ifindex: int
    _maps: Mapping[str, BpfMap]

    def explain(self, frame: bytes) -> Explanation:
        """Explains the XDP program's verdict for a frame that arrives now.

        Raises:
            HostError: The kernel rejected the socket query.
        """
        return explain_live(frame, self.forwarder, self._query_fd, self._ifindex, self._maps)


def is_live(pins: Path) -> bool:
    """Returns whether an agent's maps and program are pinned in `pins` and visible to this user."""
    try:
        return (pins / "maps" / "stamp").exists() and bool(link_pins.pin_paths(pins))
    except OSError:  # Only root may access the BPF file system.
        return False


@contextmanager
def live_snapshot(pins: Path) -> Iterator[LiveTables]:
    """Yields a snapshot of the maps that are pinned in `pins`.

    Call this function in the host's network namespace.

    Raises:
        HostError: The maps cannot be read, or belong to a different version.
    """
    with _opened(pins) as (stamp, maps), ExitStack() as stack:
        yield _read(pins, stamp, maps, stack)


@contextmanager
def _opened(pins: Path) -> Iterator[tuple[StampStruct, Mapping[str, BpfMap]]]:
    """Yields the stamp and the pinned maps by name.

    Raises HostError if the maps are missing, were never stamped, or belong to a different version.
    """
    try:
        with pinned_map(pins, "stamp") as stamp_map:
            stamp = read_stamp(stamp_map)
        check_stamp(stamp._replace(layout=LAYOUT_ID, magic=STAMP_MAGIC), stamp)
        with MapPins(pins, stamp).open_pinned() as maps:
            yield stamp, maps
    except AdoptionError as reason:
        raise HostError(f"{pins}: {reason}") from None


def read_statistics(pins: Path) -> Statistics:
    """Reads the counters of the host's programs and loops. No agent needs to be running.

    Raises:
        HostError: The maps are missing, or belong to a different version.
    """
    with _opened(pins) as (_, maps):
        counted = read_counters(maps["counters"], _queues(maps))
        services = unpack_services(read_services(maps["services"].contents()))
        by_service = ServiceCountsReader(services).read(maps["service_counts"])
        return Statistics.from_per_cpu([(count,) for count in counted], by_service)


def read_live_outcomes(pins: Path) -> dict[Service, Outcomes]:
    """Reads each service's counts of kept connections and sent resets.

    Raises:
        HostError: The maps are missing, or belong to a different version.
    """
    with _opened(pins) as (_, maps):
        slots = unpack_services(read_services(maps["services"].contents()))
        return read_outcomes(memoryview(maps["outcomes"].contents()), slots)


def read_queues(pins: Path) -> list[tuple[int, int]]:
    """Returns, for each RX queue, the numbers of frames redirected to and received by its loop.

    Raises:
        HostError: The maps are missing, or belong to a different version.
    """
    with _opened(pins) as (_, maps):
        return queue_progress(_queues(maps))


def _read(
    pins: Path, stamp: StampStruct, maps: Mapping[str, BpfMap], stack: ExitStack
) -> LiveTables:
    link = next(link_pins.links(pins), None)
    if link is None:
        raise HostError(
            f"{pins}: the XDP program is no longer attached; start the agent, "
            "or run `pyxdp-gossip detach` to remove the pinned maps"
        )
    stack.callback(link.close)
    sizes = {"sessions4": stamp.buckets4 + 1, "sessions6": stamp.buckets6 + 1}
    program = BpfObject("redirect", max_entries=sizes, adopted=maps, only="xg_query")
    stack.callback(program.close)
    config = ConfigStruct.unpack(maps["config"].contents())
    receiver = receiver_of(config, maps["peers"])
    flood: int | None = config.flood_template
    if flood == NO_TEMPLATE:
        flood = next(iter(config.relays), None)
    owners = OwnerStates(memory=maps["owners"].contents())
    tables = {
        family: SessionTable(
            family, buckets, owners, memory=maps[f"sessions{family}"].contents(), adopt=True
        )
        for family, buckets in ((4, stamp.buckets4), (6, stamp.buckets6))
    }
    quic = bytes(maps["quic_lb"].contents()[: QUIC_LAYOUTS * QUIC_LAYOUT_BYTES])
    templates = bytes(maps["templates"].contents())
    slots = unpack_services(read_services(maps["services"].contents()))
    services = pack_services(
        {slot: resolve_auto(maps, slot, service) for slot, service in slots.items()}
    )
    hand_off = HandOffRules(maps["hand_off"].contents())
    return LiveTables(
        host=stamp.host,
        config=config,
        forwarder=Forwarder(
            stamp.host,
            tables[4],
            tables[6],
            owners,
            templates,
            services,
            flood,
            quic=quic,
            can_fragment=bool(config.has_loops) or None,
            receiver=receiver,
            hand_off=hand_off.memory,
        ),
        services=services,
        owners=owners,
        templates=templates,
        flood=flood,
        tables=tables,
        peers=receiver.peers(),
        quic=unpack_layouts(quic),
        hand_off=hand_off,
        _query_fd=program.program_fd("xg_query"),
        _ifindex=link.ifindex,
        _maps={**maps, **{name: stack.enter_context(pinned_map(pins, name)) for name in CACHES}},
    )


def _queues(maps: Mapping[str, BpfMap]) -> bytearray:
    return maps["queues"].contents()[: QUEUES * QUEUE_BYTES]
