# SPDX-License-Identifier: BSD-2-Clause
"""Runs the Python examples of the documentation and of the last release.

Each example that needs no privileges must give the results that its page states.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import pyxdp_gossip as xg
from tests.pages import code_blocks
from tests.python_pages import follow
from tools.paths import ROOT

# test_python_pages.py and test_manual_programs.py run those that need root.
RELEASED = "tests/released/snippets.md"
NAMING = ["README.md", RELEASED]
NAMING += [f"docs/python{topic}.md" for topic in ("", "-node", "-udp", "-frames")]
RESULT = re.compile(r"^(?P<expression>\S.*?)\s+# → (?P<result>.+)$")


def results(snippet: str) -> list[tuple[str, str]]:
    """Returns (expression, expected result) for each line with a result comment."""
    found = (RESULT.match(line) for line in snippet.splitlines())
    return [(match["expression"], match["result"]) for match in found if match]


def test_released_snippets_give_their_documented_results(
    capsys: pytest.CaptureFixture[str],
) -> None:
    attaches, *others = code_blocks(RELEASED)
    assert "xg.Node(" in attaches
    compile(attaches, RELEASED, "exec")
    scope: dict[str, object] = {"xg": xg}
    for snippet in others:
        exec(compile(snippet, RELEASED, "exec"), scope)
        for expression, result in results(snippet):
            assert repr(eval(expression, scope)) == result, expression
    assert sum(len(results(snippet)) for snippet in others) >= 5
    assert capsys.readouterr().out.splitlines()[-1].startswith("tx: stray_forwarded. ")


def test_first_python_page_shows_the_output_of_its_programs(tmp_path: Path) -> None:
    assert follow("docs/python.md", tmp_path) > 0


def test_frames_page_uses_only_methods_that_exist() -> None:
    called = set(re.findall(r"\bsocket\.(\w+)\(", (ROOT / "docs/python-frames.md").read_text()))
    assert {name for name in called if not hasattr(xg.XskSocket, name)} == set()


@pytest.mark.parametrize("page", NAMING)
def test_pages_use_only_existing_public_names(page: str) -> None:
    text = (ROOT / page).read_text()
    assert set(re.findall(r"\bxg\.(\w+)", text)) <= set(xg.__all__)
    on_node = set(re.findall(r"\bnode\.(\w+)\(", text))
    assert {name for name in on_node if not hasattr(xg.Node, name)} == set()
