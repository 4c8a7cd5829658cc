# SPDX-License-Identifier: BSD-2-Clause
"""Tests the table of problems against the code that raises them, and the files that name them."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.problems import KINDS, ProblemKind, kind_of
from pyxdp_gossip.forward.stats import NAMES
from pyxdp_gossip.gossip.wire.codec import PROBLEM_LINE, PROBLEMS_BYTES
from tools.paths import ROOT
from tools.problem_samples import BY_CODE, COMMON

TABLE = Path(problems.__file__)
SOURCES = [path for path in (ROOT / "pyxdp_gossip").rglob("*.py") if path != TABLE]
RELEASED = (
    "address_duplicate", "address_gone", "agent_down_7", "alone", "answers_lost", "answers_unseen",
    "bad_seal", "clients_unseen", "clock", "conntrack_unavailable", "flood_group_differs",
    "hand_off_unchecked",
    "host_dead_7", "hosts_missing", "interface_down", "interface_wrong",
    "keys_differ", "keys_many", "module_missing", "no_af_xdp", "no_descriptors", "no_headroom",
    "no_listener", "not_announced", "over_budget", "plain_refused", "proxy_down", "ready_file",
    "sealed_refused", "service_missing", "service_skipped", "table_full_4", "table_full_6",
    "taker_failing", "too_big", "unheard", "unknown_data_plane", "unknown_key",
    "vip_gone", "way_to_7", "wrong_site",
)  # fmt: skip
# A page presents names as problem codes with phrases such as "`status` reports `a` or `b`".
MENTION = re.compile(
    r"(?:\b(?:problems?|codes?|causes?:|reports?|neither)\s+|\()"
    r"((?:`[a-z]+_\w+`(?:,|\s|or|nor|and)*)+)"
)


def is_code(name: str) -> bool:
    """Accepts a host's id as a number, as N, or as a regular expression."""
    return kind_of(re.sub(r"_(N|\.\*)$", "_1", name)) is not None


def test_released_codes_remain() -> None:
    assert [code for code in RELEASED if not is_code(code)] == []
    assert not is_code("replies_lost")
    assert not is_code("table_full_5")


def test_each_code_is_declared_once_and_fits_into_a_report() -> None:
    assert len({kind.code for kind in KINDS}) == len(KINDS)
    for kind in KINDS:
        line = "\t".join(("1", "1", kind.code.format(host=1), kind.text, kind.remedy))
        assert PROBLEM_LINE.fullmatch(line), kind.code
        assert len(line) <= PROBLEMS_BYTES // 3, kind.code


def test_each_refusal_of_gossip_considers_a_second_pop() -> None:
    for kind in problems.REFUSALS.values():
        assert "give each POP its own [gossip] group" in kind.remedy, kind.code


def test_each_declared_problem_is_used() -> None:
    words = {word for path in SOURCES for word in re.findall(r"\w+", path.read_text())}
    declared = {name for name, value in vars(problems).items() if isinstance(value, ProblemKind)}
    assert declared - words == set()


def test_each_use_supplies_the_placeholders_of_its_problem() -> None:
    checked = 0
    for path in SOURCES:
        for call in ast.walk(ast.parse(path.read_text())):
            if not isinstance(call, ast.Call):
                continue
            use = re.fullmatch(
                r"(?:problems\.)?(\w+)\.(describe|faults\w*)", ast.unparse(call.func)
            )
            if use and isinstance(kind := getattr(problems, use[1], None), ProblemKind):
                values = {str(keyword.arg): 1 for keyword in call.keywords}
                getattr(kind, use[2])(*[1] * len(call.args), **values)
                checked += 1
    assert checked > len(KINDS) // 2


def test_each_placeholder_has_a_sample_and_each_sample_is_used() -> None:
    needed = {kind.code: set(re.findall(r"\{(\w+)", kind.text + kind.remedy)) for kind in KINDS}
    for code, names in needed.items():
        samples = set(BY_CODE.get(code, ()))
        assert names - set(COMMON) <= samples <= names, f"see {code} in tools/problem_samples.py"
    assert set(BY_CODE) <= set(needed)
    assert set(COMMON) <= set().union(*needed.values())


def test_agent_has_no_code_as_a_literal() -> None:
    literals = {
        node.value
        for path in (TABLE.parent / "agent").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    }
    # Some counters have the name of the problem that they cause.
    assert literals & {kind.code.removesuffix("{host}") for kind in KINDS} <= set(NAMES)


def test_alerts_and_examples_select_only_existing_codes() -> None:
    files = [path for name in ("examples", "charts", "docs") for path in (ROOT / name).rglob("*")]
    texts = [path.read_text(errors="replace") for path in files if path.is_file()]
    selectors = re.findall(r'\bcode[=!]~?\\?"([^"\\]+)', "\n".join(texts))
    codes = {code for selector in selectors for code in selector.split("|")}
    assert "host_dead_.*" in codes
    assert [code for code in codes if not is_code(code)] == []


def test_pages_name_only_existing_codes() -> None:
    """Counters and other identifiers may follow the same phrases, so they pass too."""
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
    mentions = MENTION.findall("\n".join(page.read_text() for page in pages))
    names = set(re.findall(r"`(\w+)`", " ".join(mentions)))
    sources = [*SOURCES, *ROOT.glob("csrc/**/*.h")]
    others = {word for path in sources for word in re.findall(r"\w+", path.read_text())}
    assert {"answers_lost", "no_listener"} <= names
    assert "replies_lost" not in others
    assert [name for name in names - others if not is_code(name)] == []


def test_only_faults_that_disable_a_host_are_errors() -> None:
    assert {kind.code for kind in KINDS if kind.severity is problems.ERROR} == {
        "address_duplicate", "address_gone", "interface_wrong", "no_services", "vip_gone",
    }  # fmt: skip
