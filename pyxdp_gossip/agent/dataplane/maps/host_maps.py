# SPDX-License-Identifier: BSD-2-Clause
"""Loads one host's BPF objects and opens their maps."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from types import MappingProxyType
from typing import Final

from pyxdp_gossip._native import (
    QUEUE_BYTES,
    QUEUES,
    ConfigStruct,
    EventRing,
    OwnerStates,
    SessionTable,
    publish_config,
    set_heartbeat,
)
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.afxdp import tx_headroom
from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.agent.dataplane.maps.counters import clear_service_counts
from pyxdp_gossip.agent.dataplane.maps.lost_clients import LostClientMaps
from pyxdp_gossip.agent.dataplane.maps.outcomes import OutcomeCounter
from pyxdp_gossip.agent.dataplane.maps.services import ARRAY_BYTES, write_layouts
from pyxdp_gossip.agent.dataplane.maps.table_memory import TableMemory
from pyxdp_gossip.agent.dataplane.maps.template_slots import TemplateSlots
from pyxdp_gossip.agent.dataplane.programs import entry, next_program
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.formats.hand_off_rules import HandOffRules
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError, BpfMap, BpfObject

PROGRAM: Final = "xg_redirect"
"""The name of the main XDP program."""

NO_MAPS: Final[Mapping[str, BpfMap]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class LargerTable:
    """An empty, larger map for a session table, and the programs that use it."""

    family: int
    memory: TableMemory
    redirect: BpfObject
    sessions: BpfObject

    def close(self) -> None:
        """Frees the programs, and with them the map."""
        self.sessions.close()
        self.redirect.close()


class HostMaps:
    """The loaded programs and open maps of one host. This class attaches nothing.

    The memory-mapped arrays (tables, templates, services, queues and configuration) remain
    readable and writable after `close()`.

    Args:
        settings: Provides the table sizes and the layouts of QUIC connection ids.
        pinned: The previous agent's maps, which are used instead of new ones.

    Attributes:
        redirect: The BPF object with the XDP program, and with the helper programs that the XDP
            program and the agent use.
        is_multi_buffer: Whether the XDP program accepts multi-buffer frames, such as jumbo frames.
        sessions: The BPF object with the sockops program.
        tracks_udp: Whether the UDP maps have their full size, because a service needs them.
        egress: The BPF object with the tc egress program, if `tracks_udp` or `mss` needs it.
        by_name: The maps that these objects share, by name. A map's descriptor stays valid when
            the objects or the map are replaced.
        owners, table4, table6: The owner states, and the session tables for IPv4 and IPv6.
        tables: The same tables, by address family.
        templates: (1024 * 128,) bytes, an array of `struct xg_template` that `slots` manages.
        services: (ARRAY_BYTES,) bytes, an array of `struct xg_service`.
        quic: An array of `struct xg_quic_lb`.
        queues: (QUEUES * QUEUE_BYTES,) bytes, an array of `struct xg_queue`.
        socket_events, packet_events: The ring buffers that carry events to the agent.
        anomalies: The ring buffer that carries anomalies for the history.
        outcomes: The per-service counts of kept connections and sent resets.
        lost_clients: The state of clients whose sessions no live host claims.
        hand_off: The rules by which new connections are handed to other hosts.
        arrivals: The `struct xg_arrivals`, with flags for the clients that the router sends here.

    Raises:
        AdoptionError: The pinned maps are incompatible or damaged.
        HostError: The kernel rejected the programs or the maps.
    """

    def __init__(self, settings: DataplaneSettings, pinned: Mapping[str, BpfMap] = NO_MAPS) -> None:
        self._capacities = udp_maps.capacities(settings)
        self._capacities |= {f"sessions{family}": n + 1 for family, n in settings.buckets.items()}
        self._tx_headroom = tx_headroom.bytes_to_reserve(settings.config.host.uplinks)
        self._memories: dict[int, TableMemory] = {}
        self.by_name: dict[str, BpfMap] = {}
        self.tracks_udp = udp_maps.is_needed(settings)
        self.egress: BpfObject | None = None
        with contextlib.ExitStack() as opened:
            with (
                next_program.chain_to(settings.config.dataplane.next_program) as chain,
                udp_maps.adopted(settings) as udp,
            ):
                self.is_multi_buffer = chain.is_multi_buffer
                self.redirect = self._load_redirect(pinned, {**chain.maps, **udp})
            opened.callback(self._close_objects)
            self._keep_maps(self.redirect.maps.values())
            self.sessions = BpfObject("sessions", shared=self.by_name)
            opened.callback(lambda: self.sessions.close())  # A growth replaces the object.
            if self.tracks_udp or settings.config.dataplane.mss:
                self.egress = self._load_egress(self.by_name)
            self.owners = OwnerStates(memory=self.by_name["owners"].memory())
            self.tables = {
                family: self._open_table(family, buckets, adopt=bool(pinned))
                for family, buckets in settings.buckets.items()
            }
            self.table4, self.table6 = self.tables[4], self.tables[6]
            self.templates = memoryview(self.by_name["templates"].memory())
            self.slots = TemplateSlots(self.templates)
            self.services = memoryview(self.by_name["services"].memory())[:ARRAY_BYTES]
            self.quic = write_layouts(self.by_name["quic_lb"].memory(), settings.config.quic)
            self.queues = memoryview(self.by_name["queues"].memory())[: QUEUES * QUEUE_BYTES]
            self.socket_events, self.packet_events, self.anomalies = (
                EventRing(self.by_name[name].fd, self.by_name[name].max_entries)
                for name in ("socket_events", "packet_events", "anomalies")
            )
            self.outcomes = OutcomeCounter(
                *(self.by_name[name] for name in ("outcomes", "refusals", "strayed"))
            )
            self.lost_clients = LostClientMaps(self.by_name)
            self.hand_off = HandOffRules(self.by_name["hand_off"].memory())
            self.arrivals = memoryview(self.by_name["arrivals"].memory())
            self._config = memoryview(self.by_name["config"].memory())
            self._opened = opened.pop_all()

    def _load_redirect(
        self,
        adopted: Mapping[str, BpfMap],
        shared: Mapping[str, BpfMap] = NO_MAPS,
        *,
        for_dispatcher: bool = False,
        clears_attach_type: bool = False,
        sizes: Mapping[str, int] | None = None,
    ) -> BpfObject:
        is_multi_buffer = self.is_multi_buffer and not for_dispatcher
        return BpfObject(
            "redirect",
            max_entries={**self._capacities, **(sizes or {})},
            adopted=adopted,
            shared=shared,
            multi_buffer=PROGRAM if is_multi_buffer else "",
            no_attach_type=PROGRAM if clears_attach_type else "",
            constants={".rodata.headroom": bytes([self._tx_headroom])},
        )

    @staticmethod
    def _load_egress(maps: Mapping[str, BpfMap]) -> BpfObject:
        # The program reads no session table, so it gets none that it would keep alive.
        shared = {
            name: bpf_map for name, bpf_map in maps.items() if not name.startswith("sessions")
        }
        return BpfObject("egress", shared=shared)

    def _keep_maps(self, maps: Iterable[BpfMap]) -> None:
        """Enters maps into `by_name`, with descriptors that do not depend on their BPF object."""
        for bpf_map in maps:
            if old := self.by_name.get(bpf_map.name):
                os.dup2(bpf_map.fd, old.fd, inheritable=False)
            fd = old.fd if old else os.dup(bpf_map.fd)
            self.by_name[bpf_map.name] = BpfMap(
                bpf_map.name, fd, bpf_map.max_entries, bpf_map.value_size, bpf_map.key_size
            )

    def _close_objects(self) -> None:
        for bpf_map in self.by_name.values():
            os.close(bpf_map.fd)
        for loaded in filter(None, (self.egress, self.redirect)):
            loaded.close()

    def _open_table(self, family: int, buckets: int, *, adopt: bool) -> SessionTable:
        memory = self._memories[family] = TableMemory(self.by_name[f"sessions{family}"])
        try:
            return SessionTable(family, buckets, self.owners, memory=memory.pages, adopt=adopt)
        except OSError as error:
            if error.errno == errno.EUCLEAN:
                raise AdoptionError(f"the pinned map `sessions{family}` is damaged") from None
            raise

    def close(self) -> None:
        """Frees the programs and maps, except those that are attached or pinned. Idempotent."""
        self._opened.close()

    def enable_udp(self, settings: DataplaneSettings) -> None:
        """Loads the programs for a first service that tracks UDP sessions. It attaches nothing.

        The kernel preallocates the UDP maps and cannot resize them, so they are small until a
        service needs them. The new XDP object gets new UDP maps, and shares all other maps.
        """
        self._capacities |= udp_maps.capacities(settings)
        kept = {
            name: bpf_map for name, bpf_map in self.by_name.items() if name not in udp_maps.NAMES
        }
        with contextlib.ExitStack() as unused:
            redirect = self._load_redirect(NO_MAPS, kept)
            unused.callback(redirect.close)
            egress = self._load_egress(redirect.maps)
            unused.pop_all()
        for loaded in filter(None, (self.egress, self.redirect)):
            loaded.close()
        self.redirect, self.egress, self.tracks_udp = redirect, egress, True
        self._keep_maps(redirect.maps[name] for name in udp_maps.NAMES)

    def load_larger(self, family: int, buckets: int) -> LargerTable:
        """Creates a larger map for a session table, and loads programs for it.

        Another thread may call this method, as long as no map is replaced meanwhile.
        """
        name = f"sessions{family}"
        kept = {bpf_map.name: bpf_map for bpf_map in self.by_name.values() if bpf_map.name != name}
        with contextlib.ExitStack() as unused:
            redirect = self._load_redirect(NO_MAPS, kept, sizes={name: buckets + 1})
            unused.callback(redirect.close)
            memory = TableMemory(redirect.maps[name])
            sessions = BpfObject("sessions", shared=redirect.maps)
            unused.pop_all()
        return LargerTable(family, memory, redirect, sessions)

    def use(self, larger: LargerTable) -> None:
        """Replaces the programs and the table's map with the larger ones. It attaches nothing."""
        array = larger.redirect.maps[f"sessions{larger.family}"]
        self._keep_maps([array])
        self._capacities[array.name] = array.max_entries
        self.sessions.close()
        self.redirect.close()
        self.redirect, self.sessions = larger.redirect, larger.sessions

    def finish_growth(self, larger: LargerTable) -> None:
        """Stops writing a table's old map, which no attached program may read any more."""
        self.tables[larger.family].finish_growth()
        self._memories[larger.family].release()
        self._memories[larger.family] = larger.memory

    def clear_counters(self, slots: Collection[int]) -> None:
        """Resets what the programs have recorded for the services that had these slots before."""
        clear_service_counts(self.by_name["service_counts"], slots)
        for slot in slots:
            self.outcomes.clear(slot)
            udp_maps.clear_service(self.by_name, slot)
            self.by_name["bound_devices"].update(slot.to_bytes(4, sys.byteorder), bytes(4))

    def bound_device(self, slot: int) -> int:
        """Returns the index of the device to which a service's sockets are bound.

        The result is 0 if none is bound, or if they are bound to several devices.
        """
        value = self.by_name["bound_devices"].lookup(slot.to_bytes(4, sys.byteorder))
        return max(0, int.from_bytes(value or b"", sys.byteorder, signed=True))

    def load_for_dispatcher(self, *, clears_attach_type: bool) -> BpfObject:
        """Loads the copy of the XDP object that an entry in libxdp's dispatcher will tail-call.

        The caller must close the copy. It is loaded without the multi-buffer flag, because neither
        an extension nor the target of its tail call has that flag. The dispatcher alone decides
        whether the program gets multi-buffer frames.
        """
        own = {name: bpf_map for name, bpf_map in self.by_name.items() if name != next_program.NAME}
        return self._load_redirect(
            NO_MAPS, own, for_dispatcher=True, clears_attach_type=clears_attach_type
        )

    def load_entry(self) -> BpfObject:
        """Loads an entry program that tail-calls the XDP program. The caller must close it."""
        return entry.load(self.program_fd(PROGRAM), is_multi_buffer=self.is_multi_buffer)

    def program_fd(self, name: str) -> int:
        """Returns the descriptor of a program in the XDP object."""
        return self.redirect.program_fd(name)

    @property
    def config(self) -> ConfigStruct:
        """The configuration that the programs currently read."""
        return ConfigStruct.unpack(self._config)

    def publish(self, config: ConfigStruct) -> None:
        """Writes the configuration that the programs read, and leaves the heartbeat unchanged."""
        publish_config(self._config, config)

    def set_gone_backends(self, addresses: Collection[Address]) -> None:
        """Makes the programs refuse the strays whose conntrack entries lead to these addresses."""
        gone = self.by_name["gone_backends"]
        wanted = {
            address.packed.ljust(16, b"\0") for address in islice(addresses, gone.max_entries)
        }
        present = set(gone.each_key())
        for key in present - wanted:
            gone.delete(key)
        for key in wanted - present:
            gone.update(key, b"\1")

    def heartbeat(self, now: int) -> None:
        """Signals to the programs that the agent is alive. `now` is CLOCK_MONOTONIC in ns."""
        set_heartbeat(self._config, now)
