# SPDX-License-Identifier: BSD-2-Clause
"""Runs a test of a page or an example a second time, with the last release's copy of it.

Only the pages and the examples come from the release. Their programs import this version.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released import build
from tools.paths import ROOT


def each_manual(*marks: pytest.MarkDecorator) -> pytest.MarkDecorator:
    """Parametrizes a test's `release`. The marks apply only to the case of this version."""
    current = pytest.param(None, marks=marks, id="current")
    released = pytest.param(build.PREVIOUS, marks=pytest.mark.slow, id="released")
    return pytest.mark.parametrize("release", [current, released])


def page_of(release: str | None, name: str) -> Path:
    """Returns the page with this file name, in whichever folder of the manual it is."""
    [page] = (tree_of(release) / "docs").rglob(name)
    return page


def tree_of(release: str | None) -> Path:
    """Returns the built source tree of a release, or this checkout for None."""
    return build.released(release) if release else ROOT
