# SPDX-License-Identifier: BSD-2-Clause
"""Runs the demo's comparison: the same ECMP changes, first without and then with pyxdp-gossip."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.phase import DemoOptions, Phase, PhaseResult
from pyxdp_gossip.popbox.reboots import RebootPhase
from pyxdp_gossip.popbox.requirements import first_obstacle

__all__ = ["DemoOptions", "DemoResult", "PhaseResult", "run_demo"]

Progress = Callable[[str, int, int], None]
"""A callback that receives a status text, the number of completed steps, and the total steps."""


@dataclass(frozen=True, slots=True)
class DemoResult:
    """The results of both phases, and the options that they ran with."""

    options: DemoOptions
    baseline: PhaseResult
    gossip: PhaseResult
    duration_s: float

    @property
    def good(self) -> bool:
        """Whether the phase with agents had no broken connection, misdelivery or wrong byte.

        A proxy that stops resets the connections that it has not accepted yet, and it may stop just
        after the lookup for one more SYN. Only further refusals count.
        """
        gossip = self.gossip
        return not (
            gossip.clients.broken
            or gossip.broken_by_withdrawal
            or gossip.observed.misdelivered
            or gossip.clients.wrong_bytes
            or (gossip.restarts and gossip.restarts.refused > self.options.hosts)
            or (gossip.http3 and (gossip.http3.broken or gossip.http3.broken_by_withdrawal))
        )

    def as_json(self) -> dict[str, Any]:
        """Returns the result as JSON values. Later releases may only append keys."""
        options = self.options
        return {
            "hosts": options.hosts,
            "connections": options.connections,
            "changes": 2 * options.hosts if options.bgp else options.changes,
            "seed": options.seed,
            "baseline": self.baseline.as_json(),
            "gossip": self.gossip.as_json(),
            "proxy": options.proxy,
            "ipv6": options.ipv6,
            "duration_s": round(self.duration_s, 1),
            "bgp": options.bgp,
        }


STEPS_BESIDE_CHANGES = 3
"""The number of progress steps that a phase reports in addition to one step per change.

These steps are "hosts up", "connections open" and the result.
"""


def run_demo(options: DemoOptions, progress: Progress) -> DemoResult:
    """Runs both phases, one after the other.

    Raises:
        BoxError: An option is out of range, or the box or an agent could not be started.
    """
    options.check()
    if obstacle := first_obstacle():
        raise BoxError(obstacle)
    begin = time.monotonic()
    phase = RebootPhase if options.bgp else Phase
    total = 2 * (options.steps + STEPS_BESIDE_CHANGES + phase.kills_a_host + phase.restarts_proxies)
    done = 0

    def step(text: str) -> None:
        nonlocal done
        done += 1
        progress(text, done, total)

    baseline = phase(options, False, step).run()
    gossip = phase(options, True, step).run()
    return DemoResult(options, baseline, gossip, time.monotonic() - begin)
