# SPDX-License-Identifier: BSD-2-Clause
"""Explains a frame's verdict from a running host's tables and its kernel's sockets.

The forwarder floods every miss. The XDP program first applies the reset rules of
csrc/packet/reset_rules.h, which depend on the client's earlier packets and on the time. `LiveState`
runs the same rules on a copy of the program's state, and writes to no map.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, cast

from pyxdp_gossip._native import (
    HEARTBEAT_LIMIT_NS,
    LIMIT_NEW,
    LIMIT_SEEN,
    NO_TEMPLATE,
    ConfigStruct,
    FloodList,
    explain_miss,
    session_hash,
)
from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.lost_clients import hash_key
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.formats.live_steps import live_step
from pyxdp_gossip.event_records import KernelView, ResetCause
from pyxdp_gossip.forward.explanation import Action, Explanation, Step, explain
from pyxdp_gossip.forward.forwarder import Forwarder, pack_services
from pyxdp_gossip.forward.stats import SENTENCES, VERDICTS
from pyxdp_gossip.forward.tunnel_receiver import TunnelReceiver
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfMap

VIEWS: Final = {  # Maps the XDP action that xg_query returns to its meaning.
    "pass": KernelView.FULL,
    "tx": KernelView.TRANSIENT,
    "drop": KernelView.ABSENT,
    "redirect": KernelView.ABSENT,
}
KNOWN: Final = ("pass", "tx", "redirect")  # The last is for a late segment of a closed socket.
FLOOD_STEPS: Final = ("flood_headers", "flood_no_headers")
# The XDP program has its own code for the packets with these steps, without the reset rules.
OTHER_PATHS: Final = frozenset(("tunnel", "icmp_error", "taker"))
ORDINARY_MISS_RULES: Final = ("policy_lapsed", "lost_needs_query")
FINAL_RULES: Final = {"lost_rst": "miss_waits", "lost_expired": "passed_lost"}


def receiver_of(config: ConfigStruct, peers: BpfMap) -> TunnelReceiver:
    """Builds a `TunnelReceiver` from the programs' configuration and the current map of peers."""
    found = ((key, peers.lookup(key)) for key in peers.each_key())
    return TunnelReceiver(
        address=config.address_be,
        flood_group=config.flood_group_be,
        port=int.from_bytes(config.tunnel_port_be),
        encapsulation=config.encapsulation,
        mac=config.mac,
        senders=b"".join(key + value for key, value in found if value),
    )


def live_forwarder(
    maps: HostMaps, settings: DataplaneSettings, flood: FloodList, *, can_fragment: bool
) -> Forwarder:
    """Returns a C forwarder over the live tables and templates. It does no socket lookups.

    A QUIC service is treated as `sessions = "datagrams"` until its server has replied to a
    handshake. Before that reply, the service has no connections that could cause a miss.
    """
    services = dict(settings.by_slot)
    for slot, service in services.items():
        if service.sessions in ("auto", "quic"):
            is_quic = udp_maps.speaks_quic(maps.by_name, slot)
            services[slot] = replace(service, sessions="quic" if is_quic else "datagrams")
    return Forwarder(
        settings.config.host.id,
        maps.table4,
        maps.table6,
        maps.owners,
        maps.templates,
        pack_services(services),
        flood.first,
        quic=maps.quic,
        can_fragment=can_fragment or None,
        receiver=receiver_of(maps.config, maps.by_name["peers"]),
        hand_off=maps.hand_off.memory,
    )


def kernel_view(query_fd: int, frame: bytes, ifindex: int) -> KernelView:
    """Queries whether a local socket has the frame's session and would accept the segment.

    Args:
        query_fd: The descriptor of the program xg_query.
        frame: A TCP or UDP frame, starting with the Ethernet header.

    Raises:
        HostError: The kernel rejected the test run.
    """
    run = libbpf.run_program(query_fd, frame, ifindex=ifindex)
    return VIEWS.get(run.action, KernelView.UNCONFIRMED)


def explain_live(
    frame: bytes, forwarder: Forwarder, query_fd: int, ifindex: int, maps: Mapping[str, BpfMap]
) -> Explanation:
    """Explains the verdict of this host's XDP program for a frame that arrives now.

    The kernel's sockets are only queried if the verdict depends on them. The query is a test run
    (BPF_PROG_TEST_RUN) of xg_query. It changes no counter, and sends no packet or event.

    Args:
        forwarder: A forwarder over the live tables.
        query_fd: The descriptor of the program xg_query.
        maps: The running program's maps, by name.
    """
    found = explain(frame, forwarder)
    if found.asks_kernel:
        run = libbpf.run_program(query_fd, found.question, ifindex=ifindex)
        found = explain(frame, forwarder, kernel_knows=run.action in KNOWN)
    return LiveState(maps).complete(found, frame, forwarder)


class LiveState:
    """Reads the XDP program's maps for the explanation of one frame.

    Args:
        maps: The running program's maps, by name.
    """

    def __init__(self, maps: Mapping[str, BpfMap]) -> None:
        self._maps = maps
        self._raw_config = self._element("config")
        self._config = ConfigStruct.unpack(self._raw_config)

    def complete(self, found: Explanation, frame: bytes, forwarder: Forwarder) -> Explanation:
        """Returns the XDP program's verdict for a frame, given the forwarder's explanation."""
        names = [step.name for step in found.steps]
        sends = [at for at, name in enumerate(names) if name in (*FLOOD_STEPS, "owner_headers")]
        if not sends or OTHER_PATHS.intersection(names):
            return found
        before, sending = list(found.steps[: sends[0]]), found.steps[sends[0] :]
        if self._is_for_other_mac(frame):
            return _ended(found, frame, [*before, live_step("other_mac")], "passed_other_host")
        if "observes" in names:
            return found
        if sending[0].name not in FLOOD_STEPS:
            return replace(found, steps=(*found.steps, *self._stray_caveats(found)))
        verdict, steps = self._apply_reset_rules(frame, forwarder, found.owner is not None)
        if verdict:
            return _ended(found, frame, before + steps, verdict)
        caveats = self._flood_caveats(found, steps[-1])
        return replace(found, steps=(*before, *steps, *sending, *caveats))

    def _apply_reset_rules(
        self, frame: bytes, forwarder: Forwarder, has_entry: bool
    ) -> tuple[str | None, list[Step]]:
        """Returns the verdict for a miss, or None if it is flooded, and the steps to it."""
        lost, cause = explain_miss(
            forwarder,
            frame,
            self._client,
            config=self._raw_config,
            has_entry=has_entry,
            complete_ns=self._number("complete_as_of"),
            probed_ns=self._number("probed"),
            now=time.monotonic_ns(),
        )
        steps = []
        if lost:
            owner, failure, rule = lost
            steps = [live_step(ResetCause(failure).name.lower(), owner), live_step(rule)]
            if rule in FINAL_RULES:
                return FINAL_RULES[rule], steps
            if rule not in ORDINARY_MISS_RULES:
                if not self._is_over_limit(LIMIT_NEW if rule == "grace" else LIMIT_SEEN):
                    return None, steps
                verdict = "miss_waits" if rule == "grace" else "miss_over_budget_seen"
                return verdict, [*steps, live_step("over_limit")]
        if cause:
            return "passed_unowned", [*steps, live_step(ResetCause(cause).name.lower())]
        return None, [*steps, live_step("searching")]

    def _flood_caveats(self, found: Explanation, last_rule: Step) -> list[Step]:
        caveats = []
        if last_rule.name == "searching" and any(map(self._is_over_limit, (LIMIT_NEW, LIMIT_SEEN))):
            caveats.append(live_step("maybe_over_limit"))
        if found.ending == "miss_flooded" and self._config.flood_template == NO_TEMPLATE:
            caveats.append(live_step("maybe_relayed"))
        return caveats

    def _stray_caveats(self, found: Explanation) -> list[Step]:
        if not found.tcp_flags:
            return []
        if found.ending == "syn_forwarded":
            return [live_step("maybe_repeated_syn")]
        (heartbeat_ns,) = codec_of("xg_config", "heartbeat_ns").unpack_from(self._raw_config)
        is_stopped = time.monotonic_ns() - heartbeat_ns >= HEARTBEAT_LIMIT_NS
        return [live_step("maybe_repeated_data")] if is_stopped else []

    def _is_for_other_mac(self, frame: bytes) -> bool:
        mac = frame[:6]
        others = self._maps["other_macs"]
        return mac != self._config.mac and others.lookup(mac + bytes(2)) is not None

    def _is_over_limit(self, limit: int) -> bool:
        """Returns whether a rate limit has no token left (rate_limit_allows() in the program)."""
        backlog_ns = self._number("rate_limits", limit) - time.monotonic_ns()
        return self._config.rate_interval_ns[limit] > 0 and backlog_ns > self._config.rate_burst_ns

    def _client(self, family: int, key: bytes) -> bytes | None:
        hashed = session_hash(hash_key(self._maps, family), key)
        return self._maps["lost_clients"].lookup(hashed.to_bytes(8, "little"))

    def _number(self, name: str, index: int = 0) -> int:
        return int.from_bytes(self._element(name, index), "little")

    def _element(self, name: str, index: int = 0) -> bytes:
        value = self._maps[name].lookup(index.to_bytes(4, "little"))
        assert value is not None  # An array lookup succeeds for every index.
        return value


def _ended(found: Explanation, frame: bytes, steps: list[Step], verdict: str) -> Explanation:
    """Returns the explanation of a frame that is passed or dropped instead of being sent."""
    return replace(
        found,
        ending=verdict,
        action=cast(Action, VERDICTS[verdict]),
        sentence=SENTENCES[verdict],
        steps=tuple(steps),
        output=bytes(frame),
    )
