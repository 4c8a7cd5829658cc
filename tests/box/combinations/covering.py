# SPDX-License-Identifier: BSD-2-Clause
"""Lists the dimensions, and generates combinations in which every pair of their values occurs."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final

import covertable

from tests.box.combinations import agents, events, links, servers

Combination = dict[str, str]
"""Maps each dimension to the name of its value."""
Values = Mapping[str, list[str]]

DIMENSIONS: Final[Values] = {
    "uplink": list(links.UPLINKS),
    "mode": list(links.MODES),
    "offloads": list(links.OFFLOADS),
    "mtu": ["1500", "1544", "9000"],
    "family": ["IPv4", "IPv6"],
    "server": list(servers.SERVERS),
    "firewall": list(links.FIREWALLS),
    "file": list(agents.FILES),
    "state": list(agents.STATES),
    "first": list(events.EVENTS),
    "second": list(events.EVENTS),
}
PLAIN: Final[Combination] = {name: values[0] for name, values in DIMENSIONS.items()}
"""The combination from which a name lists the differences."""

# A node ends only with its server, which would break the same connections without it.
_OF_AGENTS: Final = list(events.OF_AGENTS)
IMPOSSIBLE: Final = (
    {"server": list(servers.WITH_NODE), "state": ["agent-down", "growing"]},
    {"server": list(servers.WITH_NODE), "first": _OF_AGENTS},
    {"server": list(servers.WITH_NODE), "second": _OF_AGENTS},
    {"server": list(servers.WITH_NODE), "file": ["added-by-reload"]},
    {"state": ["agent-down"], "first": ["agent-reloads"]},
    {"uplink": ["two"], "file": ["ipip"]},  # The agent refuses it with `members`.
    {"uplink": list(links.STACKED), "state": ["crowded"]},  # This is too much for a guest.
)
"""Each entry lists values of several dimensions that cannot occur together."""


def is_possible(combination: Mapping[str, str]) -> bool:
    """Returns whether these values can occur together. Dimensions may be missing."""
    return not any(
        all(combination.get(name) in values for name, values in entry.items())
        for entry in IMPOSSIBLE
    )


def of_seed(seed: int, missing: Sequence[str]) -> list[Combination]:
    """Returns the combinations to play. Each seed gives other ones.

    Args:
        missing: The uplinks that need a guest. A play there takes up to ten minutes, so a
            seed has only one combination with one of them.
    """
    rows = covering(seed, [uplink for uplink in DIMENSIONS["uplink"] if uplink not in missing])
    return [*rows, random_row(seed, missing[seed % len(missing)])] if missing else rows


def random_row(seed: int, uplink: str) -> Combination:
    """Returns a possible combination with this uplink."""
    choose = random.Random(seed).choice
    rows = ({name: choose(values) for name, values in DIMENSIONS.items()} for _ in count())
    return next(filter(is_possible, (row | {"uplink": uplink} for row in rows)))


def covering(seed: int, uplinks: list[str]) -> list[Combination]:
    """Returns combinations of these uplinks that contain every possible pair."""
    constraints = [
        {
            "operator": "not",
            "condition": {
                "operator": "and",
                "conditions": [
                    {"operator": "in", "left": name, "values": values}
                    for name, values in entry.items()
                ],
            },
        }
        for entry in IMPOSSIBLE
    ]
    values = {**DIMENSIONS, "uplink": uplinks}
    rows = covertable.make(values, salt=str(seed), constraints=constraints)
    return [{name: row[name] for name in DIMENSIONS} for row in rows]


def name_of(combination: Combination) -> str:
    """Returns the values that differ from `PLAIN`, such as "uplink=bridge,mtu=9000"."""
    pairs = [f"{name}={value}" for name, value in combination.items() if value != PLAIN[name]]
    return ",".join(pairs) or "plain"


def parse(name: str) -> Combination:
    """Reverses `name_of`.

    Raises:
        ValueError: A dimension or a value does not exist, or the values exclude each other.
    """
    combination = dict(PLAIN)
    for pair in name.split(",") if name != "plain" else ():
        dimension, _, value = pair.strip().partition("=")
        if dimension not in DIMENSIONS:
            raise ValueError(f"{dimension!r} is not one of {', '.join(DIMENSIONS)}")
        if value not in DIMENSIONS[dimension]:
            raise ValueError(f"{dimension} must be one of {', '.join(DIMENSIONS[dimension])}")
        combination[dimension] = value
    if not is_possible(combination):
        raise ValueError(f"the values of {name} exclude each other")
    return combination


def changed(combination: Combination) -> Iterator[str]:
    """Yields the dimensions whose value is not that of `PLAIN`."""
    return (name for name, value in combination.items() if value != PLAIN[name])
