# SPDX-License-Identifier: BSD-2-Clause
"""Compares two result files, A and B, to find out whether B is significantly slower than A.

This is `python -m bench compare A.json B.json`. The module has no side effects except printing.

The samples of each row are compared with the Mann-Whitney U test. The confidence interval is the
Hodges-Lehmann interval of the ratio B/A. This interval assumes nothing about the distribution of
the samples, and one outlier does not move it.

The machine's speed may change between the two runs, and repeats within one run cannot show that.
Many rows also measure a reference system (the row's "peer") in the same rounds. Such a row is
compared by its ratio to the reference, which cancels the machine's speed. Any other row is checked
against its yardstick, the time of a fixed workload (`machine.yardstick`). If the yardstick changed
in the same direction as the row, the comparison is inconclusive.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from math import comb
from typing import Any, Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.harness.result_file import (
    Identity,
    Result,
    ResultError,
    Row,
    block_medians,
    distinguishing_keys,
    identities,
    is_number,
    label,
    names,
)

ERROR_RATE: Final = 0.01
"""The accepted probability that an unchanged row is reported as changed.

It is low because a file has about forty rows, and each of them may raise a false alarm.
"""
CHANGE_MIN_PERCENT: Final = 2.0
"""The smallest change that is reported, in percent.

Differences in memory layout alone cause this much variation between two runs.
"""
# The fewest rounds with which a row that has no samples can be compared. Such a row is compared by
# its range (minimum to maximum). With five rounds in each run, the two ranges are disjoint by
# chance only once in 126 times.
RANGE_ROUNDS_MIN: Final = 5
# The load average per core above which a machine counts as busy, and its figures as unreliable.
BUSY_SHARE: Final = 0.5
IDLE_SHARE_MIN: Final = 0.9  # This replaces the load average in a file that has `idle_share`.
# The sending method (see sender.py) that is assumed for a row without a "sender" key.
DEFAULT_SENDER: Final = "live frames"
# Two machine descriptions may differ in these keys without a warning.
IGNORED_MACHINE_KEYS: Final = ("idle_share", "load_at_start", "release", "source")

TIMES: Final = ("ns", "us", "µs", "ms", "s")
COSTS: Final = ("bytes", "%", "deaths", "missing", "datagrams")
RATES: Final = ("/s", "mpps", "per second")  # The unit of a rate has one of these suffixes.


class Verdict(Enum):
    """The result of comparing one row."""

    FASTER = "faster"
    SLOWER = "slower"
    BETTER = "better"
    WORSE = "worse"
    DIFFERENT = "different, and it is not known which is better"
    SAME = "no difference that can be told"
    INCONCLUSIVE = "not judged"


REGRESSIONS: Final = (Verdict.SLOWER, Verdict.WORSE)


@dataclass(frozen=True, slots=True)
class Interval:
    """The estimated ratio of B to A, with its confidence interval."""

    ratio: float
    low: float
    high: float


UNCHANGED: Final = Interval(1.0, 1.0, 1.0)


@dataclass(frozen=True, slots=True)
class Figure:
    """The measurement that is compared for one row.

    Attributes:
        samples: the individual measurements. If there are none, the comparison uses the range from
            `low` to `high`, which may be missing too.
    """

    value: float
    samples: tuple[float, ...] = ()
    low: float | None = None
    high: float | None = None


@dataclass(frozen=True, slots=True)
class Compared:
    """The comparison of a row that both files contain."""

    row: Row
    old: Figure | None
    new: Figure | None
    what: str
    interval: Interval | None
    verdict: Verdict
    why: str = ""


# ---- the statistical test ----


def arrangements(first: int, second: int) -> list[int]:
    """Returns the distribution of the Mann-Whitney U statistic for two sample sizes.

    Element k is the number of orderings of the two sets of samples in which U equals k. U counts
    the pairs, of one sample from each set, in which the first set's sample is the larger one.

    Source: the coefficients of the Gaussian binomial; Mann and Whitney 1947, section 2.
    """
    counts = [1] + [0] * (first * second)
    for step in range(1, second + 1):
        for at in range(len(counts) - 1, first + step - 1, -1):
            counts[at] -= counts[at - first - step]
        for at in range(step, len(counts)):
            counts[at] += counts[at - step]
    return counts


def critical_rank(first: int, second: int) -> int:
    """Returns the rank of the interval's limits among the sorted pairwise ratios.

    For rank k, the interval runs from the k-th smallest to the k-th largest ratio. The rank is 0 if
    there are too few samples for an interval.
    """
    allowed = ERROR_RATE / 2 * comb(first + second, second)
    total = 0
    for at, count in enumerate(arrangements(first, second)):
        total += count
        if total > allowed:
            return at
    return 0


def interval_of(old: Sequence[float], new: Sequence[float]) -> Interval | None:
    """Returns the Hodges-Lehmann interval of positive samples, or None if there are too few."""
    old, new = block_medians(old), block_medians(new)
    cut = critical_rank(len(old), len(new)) if old and new else 0
    if not cut:
        return None
    ratios = sorted(b / a for a in old for b in new)
    return Interval(_median(ratios), ratios[cut - 1], ratios[-cut])


def _median(ordered: Sequence[float]) -> float:
    half = len(ordered) // 2
    return ordered[half] if len(ordered) % 2 else (ordered[half - 1] + ordered[half]) / 2


def interval_of_ranges(old: Figure, new: Figure) -> Interval | None:
    """Returns the widest interval for B/A that the minimum and maximum of both figures allow.

    This is the fallback for rows that have no samples.
    """
    edges = (old.low, old.high, new.low, new.high)
    positive = [edge for edge in edges if edge is not None and edge > 0]
    if len(positive) < len(edges) or old.value <= 0:
        return None
    old_low, old_high, new_low, new_high = positive
    return Interval(new.value / old.value, new_low / old_high, new_high / old_low)


# ---- rows ----


def figure_of(row: Row) -> Figure | None:
    """Returns the figure by which a row is compared, or None if the row was not measured.

    If a reference system was measured in the same rounds, the figure is our ratio to the reference,
    because changes in the machine's speed cancel out. Otherwise the figure is the row's own value.
    """
    mine, theirs = row.get("samples", []), row.get("theirs_samples", [])
    if mine and len(mine) == len(theirs) and all(other > 0 for other in theirs):
        pairs = tuple(a / b for a, b in zip(mine, theirs, strict=True))
        return Figure(_median(sorted(pairs)), pairs)
    if is_number(row.get("ratio_min")) and is_number(row.get("ratio_max")):
        return _with_range(row, row.get("ratio"), row["ratio_min"], row["ratio_max"])
    return _with_range(row, row.get("value", row.get("ours")), row.get("min"), row.get("max"))


def _with_range(row: Row, value: Any, low: Any, high: Any) -> Figure | None:
    if not is_number(value):
        return None
    samples = tuple(row.get("samples", []))
    is_range = is_number(low) and is_number(high) and low <= value <= high
    rounds = row.get("rounds")
    if not is_range or (is_number(rounds) and rounds < RANGE_ROUNDS_MIN):
        return Figure(value, samples)
    return Figure(value, samples, low, high)


def is_ratio(row: Row) -> bool:
    """Returns whether this row is compared by its ratio to a reference system."""
    return bool(row.get("theirs_samples")) or is_number(row.get("ratio_min"))


def better_direction(unit: str) -> int:
    """Returns 1 if more is better in this unit, -1 if less is better, and 0 if that is unknown.

    The direction also holds when our figure is divided by the figure of a reference system.
    """
    lowered = unit.lower()
    if lowered.endswith(RATES):
        return 1
    return -1 if is_time(unit) or any(word in lowered for word in COSTS) else 0


def is_time(unit: str) -> bool:
    """Returns whether the unit is a time, either in total or per item."""
    words = unit.lower().split()
    return bool(words) and words[0] in TIMES


def drift_of(old: Row, new: Row) -> Interval:
    """Estimates the ratio new/old that the change in the machine's speed alone would cause.

    The estimate comes from the yardsticks of both rows. The ratio is 1 if there is no yardstick, or
    if the figure is neither a time nor a rate.
    """
    unit = str(new.get("unit", ""))
    yardsticks = old.get("yardstick", []), new.get("yardstick", [])
    if (
        is_ratio(new)
        or not (is_time(unit) or better_direction(unit) > 0)
        or min((*yardsticks[0], *yardsticks[1], 1)) <= 0
    ):
        return UNCHANGED
    drift = interval_of(*yardsticks) or UNCHANGED
    if is_time(unit):
        return drift
    return Interval(1 / drift.ratio, 1 / drift.high, 1 / drift.low)


def is_significant(interval: Interval, min_percent: float) -> bool:
    """Returns whether the interval excludes 1 and the change is at least `min_percent`."""
    is_apart = interval.low > 1 or interval.high < 1
    return is_apart and abs(interval.ratio - 1) * 100 >= min_percent


def explains(drift: Interval, interval: Interval, min_percent: float) -> bool:
    """Returns whether the machine's speed changed in the same direction as the row.

    The sizes of the two changes are not compared, because a noisy neighbour slows each workload by
    a different factor.
    """
    return is_significant(drift, min_percent) and (drift.ratio > 1) == (interval.ratio > 1)


def verdict_of(interval: Interval, unit: str, min_percent: float) -> Verdict:
    """Returns the verdict for an interval, given the unit of the row."""
    if not is_significant(interval, min_percent):
        return Verdict.SAME
    direction = better_direction(unit) * (1 if interval.ratio > 1 else -1)
    if not direction:
        return Verdict.DIFFERENT
    if is_time(unit) or better_direction(unit) > 0:
        return Verdict.FASTER if direction > 0 else Verdict.SLOWER
    return Verdict.BETTER if direction > 0 else Verdict.WORSE


def compare_row(old_row: Row, new_row: Row, what: str, min_percent: float) -> Compared:
    """Compares one row of A with the same row of B."""
    old, new = figure_of(old_row), figure_of(new_row)

    def inconclusive(why: str) -> Compared:
        return Compared(new_row, old, new, what, None, Verdict.INCONCLUSIVE, why)

    if old is None or new is None:
        both = old is None and new is None
        return inconclusive(f"not measured in {'both' if both else 'A' if old is None else 'B'}")
    if is_ratio(old_row) != is_ratio(new_row):
        return inconclusive("a peer was measured in one of them alone")
    senders = [row.get("sender", DEFAULT_SENDER) for row in (old_row, new_row)]
    if senders[0] != senders[1]:
        return inconclusive(f"frames were sent by {senders[0]} in A, by {senders[1]} in B")
    if old.samples and new.samples:
        if min(*old.samples, *new.samples) <= 0:
            return inconclusive("a sample is 0 or less: it has no ratio")
        interval, why = interval_of(old.samples, new.samples), "too few repeats to tell"
    else:
        interval, why = interval_of_ranges(old, new), "no repeats in the file"
    if interval is None:
        return inconclusive(why)
    verdict = verdict_of(interval, str(new_row.get("unit", "")), min_percent)
    reasons = []
    drift = drift_of(old_row, new_row)
    if verdict is not Verdict.SAME and explains(drift, interval, min_percent):
        verdict = Verdict.INCONCLUSIVE
        reasons.append(f"the machine itself changed by {_percent(drift.ratio)}: measure again")
    if not all(row.get("is_steady", True) for row in (old_row, new_row)):
        reasons.append("not steady")
    return Compared(new_row, old, new, what, interval, verdict, "; ".join(reasons))


def compare(
    old: Result, new: Result, min_percent: float = CHANGE_MIN_PERCENT
) -> tuple[list[Compared], list[str]]:
    """Returns the comparisons of all common rows, and a line for each row that only one file has.

    Raises:
        ResultError: the files are from different benchmarks, or have no row in common.
    """
    if old.name != new.name:
        raise ResultError(f"A is of the benchmark {old.name}, B of {new.name}")
    ours, theirs = identities(old.rows), identities(new.rows)
    shared = [identity for identity in ours if identity in theirs]
    if not shared:
        raise ResultError("A and B have no row in common: nothing to compare")
    keys = distinguishing_keys([*old.rows, *new.rows])
    compared = [
        compare_row(ours[key], theirs[key], _row_name(key, ours[key], keys), min_percent)
        for key in shared
    ]
    lines = [
        f"only in {where}: {_row_name(row, rows[row], keys)}"
        for where, rows, others in (("A", ours, theirs), ("B", theirs, ours))
        for row in rows
        if row not in others
    ]
    return compared, lines


def _row_name(identity: Identity, row: Row, keys: Sequence[str]) -> str:
    """Returns a row's name from its distinguishing `keys`, or from all keys if it has none."""
    named = label(row, keys) or label(row, (key for key in names(row) if key != "unit"))
    number = dict(identity).get("number")
    return f"{named} ({number})" if number else named


# ---- machines ----


def differences(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    """Returns a line for each difference between the machines, and for each busy machine."""
    lines = []
    for key in dict.fromkeys((*old, *new)):
        if key not in IGNORED_MACHINE_KEYS and old.get(key) != new.get(key):
            lines.append(f"the machines differ: {key}: {old.get(key)} in A, {new.get(key)} in B")
    for name, machine in (("A", old), ("B", new)):
        load, cores = machine.get("load_at_start"), machine.get("cores")
        if is_number(idle := machine.get("idle_share")):
            if idle < IDLE_SHARE_MIN:
                lines.append(f"{name} was measured on a busy machine: {idle:.0%} idle")
        elif is_number(load) and is_number(cores) and load > cores * BUSY_SHARE:
            lines.append(f"{name} was measured on a busy machine: load {load} on {cores} cores")
    return lines


# ---- output ----


def _percent(ratio: float) -> str:
    return f"{(ratio - 1) * 100:+.1f} %"


def show(console: Console, compared: Sequence[Compared]) -> None:
    """Prints the comparisons as a table."""
    table = Table(title="B beside A")
    for title in ("row", "A", "B", "unit"):
        table.add_column(title, justify="left" if title == "row" else "right")
    for title in ("change", "interval", "verdict"):
        table.add_column(title)
    for comparison in compared:
        unit = str(comparison.row.get("unit", ""))
        if is_ratio(comparison.row):
            unit = f"of {comparison.row.get('peer', 'the peer')}, by {unit}"
        interval = comparison.interval
        cells = (
            comparison.what,
            *(
                "" if figure is None else f"{figure.value:g}"
                for figure in (comparison.old, comparison.new)
            ),
            unit,
            _percent(interval.ratio) if interval else "",
            f"{_percent(interval.low)} .. {_percent(interval.high)}" if interval else "",
            comparison.verdict.value,
        )
        table.add_row(*map(Text, cells))  # Text from a file must not be parsed as markup.
    console.print(table)


def run(
    console: Console, old: Result, new: Result, min_percent: float = CHANGE_MIN_PERCENT
) -> bool:
    """Prints the comparison, and returns whether any row regressed.

    Raises:
        ResultError: the files are from different benchmarks, or have no row in common.
    """
    compared, missing = compare(old, new, min_percent)
    show(console, compared)
    reasons = [
        f"{comparison.what}: {comparison.verdict.value}: {comparison.why}"
        for comparison in compared
        if comparison.why
    ]
    for line in (*reasons, *missing, *differences(old.machine, new.machine)):
        console.print(line, markup=False, soft_wrap=True)
    found = [comparison.verdict for comparison in compared]
    counts = [f"{found.count(verdict)} {verdict.value}" for verdict in Verdict if verdict in found]
    console.print(f"{'; '.join(counts)}.", soft_wrap=True)
    return any(verdict in REGRESSIONS for verdict in found)
