# SPDX-License-Identifier: BSD-2-Clause
"""Measures a real agent among stand-ins: its join, a steady load, and the loss of many hosts."""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Final

from bench.gossip.figures import Row, row
from bench.scaling.clients import requesting
from bench.scaling.cpu import cpu_s_of, throttled
from bench.scaling.formulas import FRAME_BYTES
from bench.scaling.large_pop import MOVED_CONNECTIONS, OWN_CONNECTIONS, LargePop
from bench.scaling.stand_ins import MEASURED
from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError

JOIN: Final = "join among stand-ins"
THROTTLED_JOIN: Final = "throttled join among stand-ins"
LOAD: Final = "load among stand-ins"
LOSS: Final = "loss among stand-ins"
LOST_ONE_IN: Final = 5
POLL_S: Final = 0.05


def _wait(pop: LargePop, condition: Callable[[], bool]) -> bool:
    """Returns whether the condition came true in time. An agent that is too slow is a result."""
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if pop.agent.popen.poll() is not None:
            raise BoxError(f"the agent exited: {pop.agent.log_tail()}")
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_S)
    return True


def _time_of(line: dict[str, str]) -> float:
    return datetime.fromisoformat(line["timestamp"]).timestamp()


def _memory_mib(pop: LargePop, key: str) -> int:
    words = Path(f"/proc/{pop.agent.pid}/status").read_text().split()
    return int(words[words.index(f"{key}:") + 1]) // 1024


@contextmanager
def _observed(pop: LargePop, lost: Container[int] = ()) -> Iterator[Row]:
    """Routes clients to the measured host. Afterwards, the row has the figures of any phase."""
    figures: Row = {"hosts": pop.hosts, "sessions": pop.sessions}
    began, agent_s, stand_ins_s = time.time(), cpu_s_of(pop.agent), cpu_s_of(pop.stand_ins)
    pop.box.set_next_hops([MEASURED])
    with requesting(pop.box, pop.moved) as requests:
        before = pop.command("count")
        yield figures
        seconds, cpu_s = time.time() - began, cpu_s_of(pop.agent) - agent_s
        stand_ins_s, after = cpu_s_of(pop.stand_ins) - stand_ins_s, pop.command("count")
    changes = [line for line in pop.logged("member") if _time_of(line) >= began]
    down = [int(line["peer"]) for line in changes if line["state"] in ("silent", "dead")]
    figures.update(
        seconds=round(seconds, 2),
        cpu_s=round(cpu_s, 2),
        core_percent=round(100 * cpu_s / seconds, 1),
        resident_mib=_memory_mib(pop, "VmRSS"),
        peak_mib=_memory_mib(pop, "VmHWM"),
        found_down=after.found_down - before.found_down,
        live_peers_found_down=sum(host not in lost for host in down),
        requests=len(requests.waits_s),
        clients_failed=requests.failed,
        longest_wait_ms=round(1000 * max(requests.waits_s)) if requests.waits_s else None,
        opens_a_s=round((after.opened - before.opened) / seconds),
        stand_ins_core_percent=round(100 * stand_ins_s / seconds),
        stand_ins_stalls=after.stalls - before.stalls,
    )


def join(pop: LargePop, share: float = 1) -> Row:
    """Starts the agent on this share of a core. The value is None if its join does not end."""

    def known() -> int:
        return int(pop.box.agent_stats(MEASURED)["table"]["v4"])

    def has_joined() -> bool:
        # The table is checked too, because "synced" covers only the peers that have replied.
        return (
            bool(pop.logged("synced"))
            and not pop.command("count").lacking
            and known() >= pop.sessions + OWN_CONNECTIONS + MOVED_CONNECTIONS
        )

    pop.start_agent()
    (start,) = pop.logged("joining")
    with throttled(pop.agent, share), _observed(pop) as figures:
        has_ended = _wait(pop, has_joined)
        seconds, cpu_s = time.time() - _time_of(start), cpu_s_of(pop.agent) - float(start["cpu_s"])
    figures.update(
        cpu_s=round(cpu_s, 2),
        cpu_us_a_session=round(1e6 * cpu_s / pop.sessions, 3) if has_ended else None,
        partial=bool(pop.logged("synced partly")),
        known=known(),
    )
    what = JOIN if share == 1 else THROTTLED_JOIN
    return row(what, seconds if has_ended else None, "s", "", **figures)


def load(pop: LargePop, opens_per_s: int, seconds: float) -> Row:
    """Measures the agent while each stand-in opens and closes sessions, after a warm-up."""
    pop.command("open", opens_per_s)
    time.sleep(seconds / 2)
    with _observed(pop) as figures:
        before = pop.box.agent_stats(MEASURED)["gossip"]
        time.sleep(seconds)
        after = pop.box.agent_stats(MEASURED)["gossip"]
    pop.command("open", 0)
    counts = {name: after[name] - before[name] for name in after}
    link_bytes = counts["bytes_in"] + FRAME_BYTES * counts["datagrams_in"]
    figures.update(
        datagrams_a_s=round(counts["datagrams_in"] / figures["seconds"]),
        mbit=round(8 * link_bytes / figures["seconds"] / 1e6, 1),
        **{name: counts[name] for name in ("records_applied", "records_refused", "batches_missed")},
    )
    return row(LOAD, figures["core_percent"], "% of a core", "", **figures)


def loss(pop: LargePop, seconds: float) -> Row:
    """Powers a fifth of the hosts off. The value is the time until the last is declared dead."""
    lost = range(pop.hosts, pop.hosts - pop.hosts // LOST_ONE_IN, -1)

    def deaths() -> list[float]:
        latest = {int(line["peer"]): line for line in pop.logged("member")}
        return [_time_of(latest[host]) for host in lost if latest[host]["state"] == "dead"]

    with _observed(pop, lost) as figures:
        began = time.time()
        pop.command("power off", *lost)
        time.sleep(seconds)
        are_dead = _wait(pop, lambda: len(deaths()) == len(lost))
    value = max(deaths()) - began if are_dead else None
    return row(LOSS, value, "s", "", lost_hosts=len(lost), **figures)
