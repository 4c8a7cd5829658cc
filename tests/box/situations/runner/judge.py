# SPDX-License-Identifier: BSD-2-Clause
"""Compares a play with agents to its baseline, the same play without agents. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from typing import Final

from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play

OVERHEAD_MAX: Final = 86  # The largest outer headers, by which `mss = "auto"` shrinks segments.
ALLOWED_DELAY_S: Final = 5.0
"""The project's guarantee: agents lengthen a client's wait by at most this time."""
REPLY_S: Final = 1.0  # A retransmission that ends a wait does so within this time, on any path.


def harm(without: Play, played: Play) -> list[str]:
    """Describes the harm that the agents did in `played`, such as connections that they broke.

    Such harm always fails the situation, whereas a long wait may be a documented limit.
    """
    found = [
        f"{count} {group} survived only without agents"
        for group, count in Counter(broken_only_with_agents(without, played)).items()
    ]
    pairs = _pairs(without, played)
    moved = Counter(after.group for before, after in pairs if before.owner != after.owner)
    found += [f"the plays differ: {n} {group} opened on another host" for group, n in moved.items()]
    innocent = [] if played.reported else list(resets_of_live_owners(played))
    if innocent:
        owners = ", ".join(sorted({"unknown" if host is None else str(host) for host in innocent}))
        found.append(f"{len(innocent)} resets or losses though host {owners} could be reached")
    if wrong := sum(outcome.wrong for outcome in played.outcomes):
        found.append(f"{wrong} wrong answers")
    if shrunk := [
        after.segment_bytes
        for before, after in _pairs(without, played)
        if 0 < after.segment_bytes < before.segment_bytes - OVERHEAD_MAX
    ]:
        found.append(f"{len(shrunk)} clients send segments of only {min(shrunk)} bytes")
    return found + played.unmet


def delays(without: Play, played: Play) -> dict[str, str]:
    """Returns a message for each group in which a client waited too long with agents.

    The waits of a group are sorted in both plays, and compared rank by rank. It therefore does not
    matter which client happened to send at the worst moment. But another client's wait excuses no
    hang, unless a host has failed and the hanging client had nothing to send.

    A client on a lossy path is left out if it waited in silence in either play. Chance decides
    whether it loses a dying host's last segment, or the one reset that it is sent.
    """
    discounted = [_without_path_losses(outcome, played) for outcome in played.outcomes]
    found, pairs = {}, list(zip(without.outcomes, discounted, strict=True))
    pairs = [pair for pair in pairs if not any(each.is_lossy and each.was_silent for each in pair)]
    for group in dict.fromkeys(outcome.group for _, outcome in pairs):
        before = [outcome for outcome, _ in pairs if outcome.group == group]
        after = [outcome for _, outcome in pairs if outcome.group == group]
        clients = f"clients ({group}) were"
        late = _describe_delay(f"{clients} notified", _notified(before), _notified(after))
        late = late or _describe_delay(f"{clients} served", _served(before), _served(after))
        hung = sum(
            old.served_s < LIMIT_S <= new.served_s and not (new.was_silent and played.gone)
            for old, new in zip(before, after, strict=True)
        )
        if hung and not late:
            late = f"{hung:,} of {len(after):,} clients ({group}) hung only with agents"
        if late:
            silent = sum(outcome.was_silent for outcome in after)
            found[group] = late + (f" ({silent} had nothing to retransmit)" if silent else "")
    return found


def path_loss_s(play: Play, port: int, began: float, wait_s: float) -> float:
    """Returns the time that a wait owes to a loss on the client's path, whose repair has ended it.

    After an outage, such a loss doubles a timeout of several seconds, also without agents. Only the
    time between that loss and the retransmission counts.
    """
    silences = (
        repeated_at - max(lost_at, began)
        for lossy_port, lost_at, repeated_at in play.path_losses
        if lossy_port == port and max(began, began + wait_s - REPLY_S) <= repeated_at
        if repeated_at <= began + wait_s
    )
    return 0.0 if wait_s >= LIMIT_S else max(silences, default=0.0)


def _without_path_losses(outcome: Outcome, play: Play) -> Outcome:
    if not (outcome.is_lossy and outcome.long_waits):
        return outcome

    def shortened(port: int, began: float, wait_s: float) -> float:
        return wait_s - path_loss_s(play, port, began, wait_s)

    waits = outcome.long_waits
    return replace(
        outcome,
        notified_s=max(shortened(port, began, wait_s) for port, began, wait_s, _ in waits),
        served_s=max(shortened(port, began, wait_s) for port, began, _, wait_s in waits),
    )


def broken_only_with_agents(without: Play, played: Play) -> Iterator[str]:
    """Yields the group of each connection that survived without agents but broke or hung with them.

    A client on the slow link sends at unpredictable times, so it may or may not send during its
    host's outage. Such a connection is compared only if its host is not excused, which means that
    the host neither lost its sessions nor became unreachable (`Play.gone`).

    The same holds for a connection that its proxy has closed. A proxy that stops finishes its
    downloads first, and one of them may end just before one play does, and just after the other.
    """
    for before, after in _pairs(without, played):
        if (after.has_slow_link or after.was_closed) and after.owner in played.gone:
            continue
        if before.has_survived and (after.broken or after.served_s >= LIMIT_S):
            yield after.group
    for before, after in zip(without.outcomes, played.outcomes, strict=True):
        # A connection that was handed off ends with its taker.
        has_lost_taker = after.host != before.host and after.host in played.gone
        if before.host and before.has_survived and not (after.has_survived or has_lost_taker):
            yield after.group


def lost_with_live_owner(outcomes: Sequence[Outcome], gone: Container[int]) -> Iterator[str]:
    """Yields the group of each connection that broke or hung although its host is not excused."""
    for outcome in outcomes:
        if (
            (host := outcome.owner or outcome.host)
            and host not in gone
            and not outcome.has_survived
        ):
            yield outcome.group


def resets_of_live_owners(play: Play) -> Iterator[int | None]:
    """Yields the owner of each session that was reset although that owner was not excused.

    A host is excused once it has lost its sessions or become unreachable (`Play.gone`). A session
    that was reset before its first response has no known owner. Its reset is accepted if any host
    had been excused by then.
    """
    for outcome in play.outcomes:
        for owner, at in outcome.resets:
            since = min(play.gone.values(), default=None) if owner is None else play.gone.get(owner)
            if since is None or at < since:
                yield owner


def _pairs(without: Play, played: Play) -> Iterator[tuple[Outcome, Outcome]]:
    """Yields the outcomes in both plays of each client that keeps a single connection."""
    for before, after in zip(without.outcomes, played.outcomes, strict=True):
        if before.owner is not None and after.owner is not None:
            yield before, after


def _served(outcomes: Sequence[Outcome]) -> list[float]:
    return sorted((outcome.served_s for outcome in outcomes), reverse=True)


def _notified(outcomes: Sequence[Outcome]) -> list[float]:
    return sorted((outcome.notified_s for outcome in outcomes), reverse=True)


def _describe_delay(what: str, before: Sequence[float], after: Sequence[float]) -> str | None:
    """Returns a message if any wait exceeds its counterpart by more than `ALLOWED_DELAY_S`."""
    late = [pair for pair in zip(before, after, strict=True) if pair[1] - pair[0] > ALLOWED_DELAY_S]
    if not late:
        return None
    old, new = late[0]
    return (
        f"{len(late):,} of {len(after):,} {what} late: "
        f"after up to {new:.1f} s, against {old:.1f} s without agents"
    )
