# SPDX-License-Identifier: BSD-2-Clause
"""Generates tests/box/situations/reliability.md from the rows of this run and of earlier runs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Self

from tests.box.situations.runner.judge import ALLOWED_DELAY_S
from tests.box.situations.runner.measured import LIMIT_S
from tests.box.situations.runner.plays import PlayError, verdict_of
from tests.box.situations.runner.row import Row
from tests.box.situations.runner.situation import MIX, Situation
from tools.paths import ROOT

PAGE: Final = ROOT / "tests/box/situations/reliability.md"
MIX_TABLE: Final = "\n".join([
    "| " + " | ".join(group.name for group in MIX) + " |",
    "|--:" * len(MIX) + "|",
    "| " + " | ".join(str(group.count) for group in MIX) + " |",
])  # fmt: skip
INTRODUCTION: Final = f"""\
# Tested failures

`make situations` plays each situation below twice, on identical POPs in network namespaces
([the box](../README.md)): once without agents, and once with them. Then it writes this
page. It ends with status 1 if a row is red, and a row stays red even if a repetition passes. The
agents have the file that `init` writes, with `hand_off`. If a situation needs other settings, its
row names them.

The play without agents is the oracle. Both plays give each connection the same owner, and the
clients measure what happens to it. Each situation has this mix of clients, and some have more:

{MIX_TABLE}

| column | meaning |
|---|---|
| broken | Number of connections that broke. A connection that hangs does not count as broken. So \
this number may be higher with agents: they reset clients that would otherwise wait in vain. |
| served | The longest time that a client waited for an answer, or for the next part of a \
download. If its connection broke, the client opens another one, and the wait goes on until that \
is served. |
| notified | The longest time until a client received anything: an answer, a reset, a FIN or a \
refusal. |
| *never* | Number of clients that waited for {LIMIT_S:g} s in vain. The downloads of a dead \
host do so in both plays, because they send nothing. |
| last column | *Red*: a connection survived only without agents; or it was reset although its \
owner had the socket and was not unreachable for `silence_s`; or an answer was wrong; or a client \
waited more than {ALLOWED_DELAY_S:g} s longer than without agents. *Limit*: clients waited longer, \
and [limits.md](../../../docs/guide/limits.md#clients-that-wait) says why, and what to do. |

The situations *UDP* add QUIC clients that are busy, are idle, clear the fixed bit, change their
connection ids, or migrate; clients with a fixed port, which count as broken if another host
answers; one-shot requests; and random bytes on port 443. A lost one-shot request counts as a reset.
A client that migrates to another host is never answered, in both plays.

The situations of *Hand-offs and drains* add clients that connect during the play. A refusal or an
HTTP error counts as broken, and with agents each of them must be served.

The *new clients*, the *traffic that could fool a guess* and the *UDP servers with their own
clients* run without the mix. A dash means that a row's clients are counted, but not timed.

The waits of each group of clients are compared in order: the longest without agents with the
longest with agents, the second with the second, and so on. A client that hangs is also compared
with itself, unless a host has failed and the client had nothing to send. Waits on the slow link and
for the slow proxy are not compared. Nor is the survival of a client on the slow link whose host is
away for `silence_s` or longer, or of a connection that a stopping proxy closes: chance decides
both. If a client's own path loses a segment, and its retransmission ends the wait, the time between
the two is not compared.

A row is also red if packets circle: if the hosts forward, flood or hand off more than three times
as many packets as the clients sent. And it is red if an agent logs a problem that none of the
situation's events explains.
"""
COMBINATIONS: Final = "\n## Combinations\n"  # `make combinations` writes the rest of the page.
RED: Final = "**red**"
ROW: Final = re.compile(r"\| \*\*(.+?)\*\*: ")
ITEM: Final = re.compile(r"^\* \*(.+?)\*: (.*)", re.MULTILINE)
HARMED: Final = re.compile(r"(\d+) [^;]+ survived only without agents")
AGAIN: Final = ". Played again: "
NO_RESULT: Final = "Without a result"
HEAD: Final = """\
| situation | without: broken | served | notified | with: broken | served | notified | |
|---|--:|--:|--:|--:|--:|--:|---|"""


@dataclass(slots=True)
class Table:
    """The results on the page, by situation name. The first play of a situation counts.

    A repetition can turn a row red. Otherwise it only adds its verdict to the reason of a red row
    or of a play without a result. Only a run of all situations starts with an empty table.

    Attributes:
        lines: The rows, as Markdown.
        red: The reasons for the red rows.
        failures: The reasons why situations could not be played.
    """

    lines: dict[str, str] = field(default_factory=dict)
    red: dict[str, str] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)

    @classmethod
    def parse(cls, text: str) -> Self:
        lines = {found[1]: line for line in text.splitlines() if (found := ROW.match(line))}

        def reasons(title: str) -> dict[str, str]:
            section = text.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
            return dict(ITEM.findall(section))

        return cls(lines, reasons("Red"), reasons(NO_RESULT))

    def add(self, situation: Situation, result: Row | PlayError) -> None:
        name = situation.name
        if name in self.red:
            self.red[name] += AGAIN + verdict_of(result)
        elif isinstance(result, Row) and result.is_red:
            self.lines[name], self.red[name] = _line(result, situation), "; ".join(result.reasons)
        elif name in self.failures:
            self.failures[name] += AGAIN + verdict_of(result)
        elif isinstance(result, PlayError):
            self.failures[name] = str(result)
        else:
            self.lines.setdefault(name, _line(result, situation))

    def has(self, name: str) -> bool:
        return name in self.lines or name in self.failures


def page(
    table: Table,
    groups: Mapping[str, Sequence[Situation]],
    not_played: Mapping[str, str],
    machine: Mapping[str, Any],
) -> str:
    """Returns the text of the whole page.

    Args:
        groups: Maps the title of each table to its situations.
        not_played: Maps each situation that a box cannot reproduce to the reason.
        machine: The result of `bench.harness.machine.describe`.
    """
    first_plays = "; ".join(reason.partition(AGAIN)[0] for reason in table.red.values())
    harmed = sum(map(int, HARMED.findall(first_plays)))
    missing = [each.name for group in groups.values() for each in group if not table.has(each.name)]
    return "\n".join([
        INTRODUCTION,
        f"{len(table.lines)} situations, {len(table.red)} red. "
        f"Connections that only agents broke: {harmed}.",
        _machine_line(machine),
        *_reasons("Red", table.red),
        *(line for title, group in groups.items() for line in _table(title, group, table.lines)),
        *_reasons(NO_RESULT, table.failures),
        *_reasons("Missing", dict.fromkeys(missing, "not played yet")),
        *_reasons("Not tested", not_played),
        "",
    ])  # fmt: skip


def _machine_line(machine: Mapping[str, Any]) -> str:
    kernel = machine["kernel"].partition("-")[0]
    size = f"{machine['cores']} processors, {machine['memory_gib']:g} GiB"
    version = f"version {machine['release']} (source {machine['source']})"
    return f"Last played with {version}, on {machine['cpu']}, {size}, Linux {kernel}."


def _table(title: str, group: Sequence[Situation], lines: Mapping[str, str]) -> Iterator[str]:
    yield f"\n## {title}\n"
    yield HEAD
    yield from (lines[situation.name] for situation in group if situation.name in lines)


def _line(row: Row, situation: Situation) -> str:
    mark = (
        RED
        if row.is_red
        else "[limit](../../../docs/guide/limits.md#clients-that-wait)"
        if row.limits
        else ""
    )
    cells = [*row.without.cells(), *row.with_agents.cells(), mark]
    return f"| **{situation.name}**: {description(situation)} | " + " | ".join(cells) + " |"


def description(situation: Situation) -> str:
    """Returns a situation's sentence, followed by the settings that the sentence does not name."""
    more = [
        setting
        for setting in dict.fromkeys(_settings(situation))
        if setting not in situation.sentence
    ]
    if len(more) > 2:
        more = [", ".join(more[:-1]), more[-1]]
    return situation.sentence + (f" The agents have {' and '.join(more)}." if more else "")


def _settings(situation: Situation) -> Iterator[str]:
    """Describes each key in which a situation's file differs from the one that `init` writes."""
    if not situation.box.get("multicast", True):
        yield "`members`"
    for name, own in situation.settings.items():
        if name == "quic":  # The agents use this table only for a service with `quic = true`.
            continue
        for table in own if isinstance(own, list) else [own]:
            for key, value in table.items():
                if value is None:
                    yield f"no `{key}`"
                elif name != "service" or key not in ("vip", "port", "protocol"):
                    yield f"`{key} = {json.dumps(value)}`"


def _reasons(title: str, reasons: Mapping[str, str]) -> Iterator[str]:
    if reasons:
        yield f"\n## {title}\n"
        yield from (f"* *{name}*: {reason}" for name, reason in reasons.items())
