# SPDX-License-Identifier: BSD-2-Clause
"""Writes docs/measurements/benchmarks.md and its plots, for `python -m bench report`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from bench import plots, result_file, scaling_page
from bench.report_sections import (
    COLUMNS,
    HEADLINES,
    ROWS_MAX,
    SECTIONS,
    Headline,
    Section,
    cells,
    display_name,
    figure_of,
    short,
)
from bench.result_file import Result, Row

ROOT: Final = Path(__file__).resolve().parent.parent
RESULTS: Final = ROOT / "bench" / "results"
DOCS: Final = ROOT / "docs" / "measurements"
PAGE: Final = "benchmarks.md"
PICTURES: Final = "benchmarks"
INTRODUCTION: Final = """\
# Benchmarks

Headline results, compared with the best alternative. `ratio` is ours / theirs, measured in
alternating rounds of one run. Each figure is a median.
"""
METHOD: Final = """\
`bench/results/` has all results: each repeat, the machine, the command and the seed ([how to
compare your own](../../bench/results/README.md)). `make bench` measures, `make report` writes this
page and its plots.
"""
MACHINE_LABELS: Final = {
    "cpu": "processor",
    "cpu_flags": "processor's flags",
    "cores": "processors",
    "cpus": "processors used",
    "cache_l1": "L1 cache for data",
    "cache_l2": "L2 cache",
    "cache_l3": "L3 cache",
    "memory_gib": "memory, GiB",
    "huge_pages": "transparent huge pages",
    "kernel": "Linux",
    "python": "Python",
    "compiler": "extension built by",
}
Results = Mapping[str, Result]
"""The results of one machine, by benchmark name."""
# These keys of `Result.machine` describe a single run, not the machine.
PER_RUN_KEYS: Final = ("source", "load_at_start")


def format_value(value: Any) -> str:
    """Formats a value for a Markdown table or list."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float) and abs(value) >= 1000:
        return f"{value:,.0f}"
    if isinstance(value, dict):
        return ", ".join(f"{key} {format_value(one)}" for key, one in value.items())
    if isinstance(value, list):
        return ", ".join(map(format_value, value))
    return " ".join(str(value).split()).replace("|", "\\|").replace("<", "&lt;")


def table(columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> list[str]:
    """Returns the lines of a Markdown table, without the columns that are empty in every row."""
    used = [column for column in range(len(columns)) if any(row[column] for row in rows)]
    lines = ["| " + " | ".join(columns[column] for column in used) + " |", "|--" * len(used) + "|"]
    lines += [
        "| " + " | ".join(format_value(row[column]) for column in used) + " |" for row in rows
    ]
    return lines


# ---- machines ----


def machine_of(result: Result) -> dict[str, Any]:
    """Returns the properties of a result's machine.

    The keys that describe a single run are omitted, and so is the kernel version's build suffix.
    """
    found = {key: value for key, value in result.machine.items() if key not in PER_RUN_KEYS}
    if "kernel" in found:
        found["kernel"] = str(found["kernel"]).partition("-")[0]
    return found


def machines(results: Sequence[Result]) -> list[dict[str, Any]]:
    """Returns the distinct machines of these results."""
    found: list[dict[str, Any]] = []
    for result in results:
        if machine_of(result) not in found:
            found.append(machine_of(result))
    return found


def describe_machine(machine: dict[str, Any]) -> Iterator[str]:
    """Yields a Markdown list item for each property of a machine."""
    for key, value in machine.items():
        yield f"* {MACHINE_LABELS.get(key, key)}: {format_value(value)}"


def machine_lines(known: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Yields a numbered Markdown section for each machine."""
    for number, machine in enumerate(known, 1):
        yield f"\n## Machine {number}\n" if len(known) > 1 else "\n## Machine\n"
        yield from describe_machine(machine)


# ---- the page ----


def row_of(headline: Headline, results: Results) -> Row | None:
    """Returns the row behind a headline, or None if it was not measured."""
    result = results.get(headline.benchmark)
    return next(filter(headline.is_in, result.rows), None) if result else None


def headlines(results: Results) -> list[str]:
    """Returns the table of the headline ratios that were measured."""
    rows = []
    for headline in HEADLINES:
        if found := row_of(headline, results):
            ours = f"{short(figure_of(found))} {found.get('unit')}"
            theirs = f"{short(found.get('theirs'))} ({display_name(str(found.get('peer')))})"
            command = f"`bench {headline.benchmark}`"
            rows.append((headline.what, ours, theirs, short(found.get("ratio")), command))
    columns = "what", "ours", "theirs", "ratio", "command"
    return table(columns, rows) if rows else ["Nothing was measured."]


def figures(section: Section, rows: Sequence[Row]) -> list[str]:
    """Returns the table of the rows that a section shows."""
    shown = [row for row in rows if section.shows(row)][:ROWS_MAX]
    return table(COLUMNS, [cells(section.name(row), row) for row in shown]) if shown else []


def section_lines(
    section: Section, result: Result | None, known: Sequence[dict[str, Any]]
) -> Iterator[str]:
    """Yields a benchmark's section: its plot, its table, its bottleneck and its command."""
    yield f"\n## {section.title}\n"
    if result is None:
        yield f"Not measured: there is no result of `{section.command}`."
        return
    plot = plots.PLOTS.get(result.name)
    if plot and plots.rows_of(plot, result.rows):
        yield f"![{plot.name}]({PICTURES}/{plot.name}.svg)\n"
    yield from figures(section, result.rows)
    where = f" on machine {known.index(machine_of(result)) + 1}" if len(known) > 1 else ""
    yield f"\n{section.bound_by} Made by `{result.command or section.command}`{where}."


def page(results: Results) -> str:
    """Returns the whole page."""
    known = machines([results[name] for name in SECTIONS if name in results])
    lines = [INTRODUCTION, *headlines(results), "", METHOD.rstrip("\n")]
    for name, section in SECTIONS.items():
        lines += section_lines(section, results.get(name), known)
    return "\n".join([*lines, *machine_lines(known)]).rstrip("\n") + "\n"


# ---- files ----


def read_all(folder: Path) -> dict[str, Result]:
    """Reads the result files in a folder, and returns them by benchmark name.

    Raises:
        ResultError: A file is not a valid result, or two files are for the same benchmark.
    """
    found: dict[str, Result] = {}
    for path in sorted(folder.glob("*.json")):
        result = result_file.read(path)
        if result.name in found:
            raise result_file.ResultError(f"{path}: another file has the benchmark {result.name}")
        found[result.name] = result
    return found


def write(results: Path, docs: Path) -> Path:
    """Writes the benchmark page, its plots and the scaling page, and deletes older plots.

    Args:
        results: The folder of result files.
        docs: The folder to which the pages are written.

    Returns:
        The path of the benchmark page.

    Raises:
        ResultError: A file is not a valid result, or two files in a folder are for one benchmark.
    """
    found = read_all(results)
    scaling, busy = found.pop(scaling_page.NAME, None), found.pop("busy", None)
    pictures = docs / PICTURES
    pictures.mkdir(parents=True, exist_ok=True)
    for old in pictures.glob("*.svg"):
        old.unlink()
    for name, plot in plots.PLOTS.items():
        if name in found and (rows := plots.rows_of(plot, found[name].rows)):
            plots.save(plot, rows, pictures / f"{plot.name}.svg")
    target = docs / PAGE
    target.write_text(page(found))
    if scaling is not None:
        (docs / scaling_page.PAGE).write_text(scaling_page.page(scaling, describe_machine, busy))
    return target
