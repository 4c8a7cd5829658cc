# SPDX-License-Identifier: BSD-2-Clause
"""Enforces the source conventions: SPDX lines, line length, valid links, and no debugging code."""

import re
from pathlib import Path

from tests.broken_promises import CHANGES
from tests.source_files import source_files
from tools.paths import ROOT

COLUMNS = 100
SOURCE_SUFFIXES = {".py", ".pyi", ".pyx", ".pxd", ".pxi", ".c", ".h", ".sh"}
DEBUG_MARKERS = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b|\bprint\(.*debug|breakpoint\(\)|\bpdb\b")
FILES = [ROOT / name for name in source_files()]
SOURCES = [path for path in FILES if path.suffix in SOURCE_SUFFIXES or path.name == "Makefile"]


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_source_files_start_with_an_spdx_line() -> None:
    licence = "SPDX-License-Identifier: BSD-2-Clause"
    heads = {name_of(path): path.read_text().splitlines()[:3] for path in SOURCES}
    assert not [name for name, head in heads.items() if not any(licence in line for line in head)]


def test_lines_have_at_most_100_columns() -> None:
    assert not [
        f"{name_of(path)}:{number}"
        for path in SOURCES
        for number, line in enumerate(path.read_text().expandtabs(8).splitlines(), 1)
        if len(line) > COLUMNS
    ]


def test_sources_contain_no_debug_markers() -> None:
    found = {name_of(path): DEBUG_MARKERS.findall(path.read_text()) for path in SOURCES}
    assert {name for name, texts in found.items() if texts} == {"tests/test_tidy.py"}


def anchors(page: Path) -> set[str]:
    """Returns GitHub's anchors for a page's headings. A comment in a code block also counts."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_markdown_links_have_a_target() -> None:
    dead = []
    for page in [path for path in FILES if path.suffix == ".md"]:
        for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", page.read_text()):
            name, _, anchor = link.partition("#")
            target = page.parent / name if name else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                dead.append(f"{name_of(page)}: {link}")
    assert not dead


def test_each_mutation_matches_exactly_one_line() -> None:
    found = {
        change.promise: (ROOT / change.file).read_text().count(change.before) for change in CHANGES
    }
    assert found == dict.fromkeys(found, 1)


def test_files_name_no_path_outside_the_project() -> None:
    outside = [
        f"{name_of(path)}: {name}"
        for path in FILES
        if path.suffix in SOURCE_SUFFIXES | {".md", ".toml"}
        for name in re.findall(r"(?<![\w./])(?:\.\./)+\w[\w./-]*", path.read_text())
        if not (path.parent / name).resolve().is_relative_to(ROOT)
    ]
    assert not outside


def test_frames_for_scapy_have_a_destination() -> None:
    """Without one, scapy sends ARP or NDP requests on the machine's own network."""
    unaddressed = re.compile(r"\bEther\((?:(?:src|type)=(?!.*\bdst=).*)?\) */")
    assert not [name_of(path) for path in SOURCES if unaddressed.search(path.read_text())]
