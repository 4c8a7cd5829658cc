# SPDX-License-Identifier: BSD-2-Clause
"""Decides for each client whether the agents made it wait too long. It does no I/O.

A client is compared only with itself in the play without agents. In both plays, the time that has a
cause of its own is first taken out of each wait. Such a *stall* is one of these:

* The router sent the client's packets to a failed host.
* The client's last packet had gone straight to its owner, which then failed.
* A host sent the client a reset, which a fault or the client's lossy path may have dropped.

The remainder may be `ALLOWED_DELAY_S` longer with agents. A client that gives up is late unless it
is stalled at that moment, even if it also gave up without agents.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from tests.box.chaos.hops import Outage, Packet
from tests.box.situations.runner.judge import ALLOWED_DELAY_S, path_loss_s
from tests.box.situations.runner.measured import LIMIT_S, LONG_WAIT_S, Outcome, Play
from tests.box.situations.traffic.clients import FIRST_PORT

RTO_MAX_S: Final = 2.0  # The first retransmission timeout on any client's path is shorter.
GIVING_UP_S: Final = 0.1  # The last packet of a client that gives up may be stamped this early.


class Stall(NamedTuple):
    began: float
    ended: float


class Wait(NamedTuple):
    """A wait without its stalls."""

    port: int
    notified_s: float
    served_s: float


def find_stalls(
    packets: Iterable[Packet], outages: Sequence[Outage], is_lossy: bool
) -> Iterator[Stall]:
    """Yields one client's stalls. Each ends when a packet of the client reaches a working host."""
    port = owner = since = last = None
    for packet in packets:
        is_syn = packet.is_from_client and packet.flags == "S"
        if packet.port != port and not is_syn:  # The client has closed this connection.
            continue
        if not packet.is_from_client:
            owner = packet.host if packet.flags == "S." else owner
            if "R" in packet.flags and (packet.is_lost or is_lossy):
                since = since or packet.at
            continue
        if last and last.host == owner:
            yield from _silences(last, packet.at, outages)
        if packet.is_lost:
            since = since or packet.at
        elif since:
            yield Stall(since, packet.at)
            since = None
        port, owner, last = packet.port, None if is_syn else owner, packet
    if last and last.host == owner:
        yield from _silences(last, math.inf, outages)
    if since:
        yield Stall(since, math.inf)


def _silences(last: Packet, until: float, outages: Sequence[Outage]) -> Iterator[Stall]:
    """Yields the owner's outages between a client's `last` packet and its next one.

    The owner backs off meanwhile, so it may retransmit as late again as the outage was long.
    """
    for kind, host, began, ended in outages:
        if host == last.host and began < until and ended > last.at:
            if kind.ends_sessions:
                yield Stall(max(began, last.at), until)
            elif kind.drops_clients:
                yield Stall(max(began, last.at), min(until, 2 * ended - began + RTO_MAX_S))


def _unexplained_s(began: float, wait_s: float, stalls: Sequence[Stall]) -> float:
    """Returns the part of a wait that no stall covers. The stalls may overlap."""
    ended = began + wait_s
    if wait_s >= LIMIT_S and not any(s.began <= ended <= s.ended + GIVING_UP_S for s in stalls):
        return wait_s
    rest_s, at = 0.0, began
    for stall in sorted(stalls):
        rest_s += max(0.0, min(stall.began, ended) - at)
        at = max(at, stall.ended)
    return rest_s + max(0.0, ended - at)


def unexplained_waits(
    play: Play, packets: Iterable[Packet], outages: Sequence[Outage]
) -> list[list[Wait]]:
    """Returns the long waits of each client."""
    of_client: dict[int, list[Packet]] = defaultdict(list)
    for packet in packets:
        of_client[(packet.port - FIRST_PORT) % len(play.outcomes)].append(packet)

    def waits(outcome: Outcome, own: list[Packet]) -> Iterator[Wait]:
        stalls = list(find_stalls(own, outages, outcome.is_lossy))

        def rest_s(port: int, began: float, wait_s: float) -> float:
            without_loss_s = wait_s - path_loss_s(play, port, began, wait_s)
            return min(without_loss_s, _unexplained_s(began, wait_s, stalls))

        for port, began, notified_s, served_s in outcome.long_waits:
            yield Wait(port, rest_s(port, began, notified_s), rest_s(port, began, served_s))

    return [list(waits(each, of_client[number])) for number, each in enumerate(play.outcomes)]


def late_clients(
    without: Play, before: Sequence[list[Wait]], after: Sequence[list[Wait]]
) -> list[str]:
    """Describes each wait that is too long, given the `unexplained_waits` of both plays."""
    found = []
    for outcome, own_before, own_after in zip(without.outcomes, before, after, strict=True):
        for wait in own_after:
            for what in ("notified", "served"):
                field = f"{what}_s"
                short_s = min(getattr(outcome, field), LONG_WAIT_S)  # It has no record.
                long_s = (getattr(each, field) for each in own_before)
                usual_s = max([short_s, *(each for each in long_s if each < LIMIT_S)])
                wait_s = getattr(wait, field)
                if wait_s >= LIMIT_S or wait_s > usual_s + ALLOWED_DELAY_S:
                    found.append(
                        f"the client of port {wait.port} ({outcome.group}) was {what} late: "
                        f"{wait_s:.1f} s have no cause, against {usual_s:.1f} s without agents"
                    )
                    break
    return found
