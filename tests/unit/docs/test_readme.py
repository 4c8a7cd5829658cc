# SPDX-License-Identifier: BSD-2-Clause
"""Runs the Python examples of the documentation and of the last release.

Each example that needs no privileges must give the results that its comments state.
"""

from __future__ import annotations

import re

import pytest

import pyxdp_gossip as xg
from tools.paths import ROOT

PAGES = {
    page: re.findall(
        r"^```python\n(.*?)^```", (ROOT / page).read_text().partition("## AF_XDP\n")[0], re.M | re.S
    )  # The rest of the page needs root: see tests/kernel/afxdp/test_af_xdp_page.py.
    for page in ("docs/python.md", "tests/released/snippets.md")
}
RESULT = re.compile(r"^(?P<expression>\S.*?)\s+# → (?P<result>.+)$")


def results(snippet: str) -> list[tuple[str, str]]:
    """Returns (expression, expected result) for each line with a result comment."""
    found = (RESULT.match(line) for line in snippet.splitlines())
    return [(match["expression"], match["result"]) for match in found if match]


@pytest.mark.parametrize("page", PAGES)
def test_snippets_run_and_give_their_documented_results(
    page: str, capsys: pytest.CaptureFixture[str]
) -> None:
    attaches, *others = PAGES[page]
    assert "xg.Node(" in attaches
    compile(attaches, page, "exec")
    scope: dict[str, object] = {}
    for snippet in others:
        exec(compile(snippet, page, "exec"), scope)
        for expression, result in results(snippet):
            assert repr(eval(expression, scope)) == result, expression
    assert sum(len(results(snippet)) for snippet in others) >= 5
    assert capsys.readouterr().out.splitlines()[-1].startswith("tx: stray_forwarded. ")


@pytest.mark.parametrize("page", PAGES)
def test_snippets_use_only_existing_public_names(page: str) -> None:
    used = {name for snippet in PAGES[page] for name in re.findall(r"\bxg\.(\w+)", snippet)}
    assert used <= set(xg.__all__)
    on_node = {name for snippet in PAGES[page] for name in re.findall(r"\bnode\.(\w+)", snippet)}
    assert {name for name in on_node if not hasattr(xg.Node, name)} == set()
