# SPDX-License-Identifier: BSD-2-Clause
"""Copies the public docstrings of the compiled modules into their stubs. `make stubs` runs it.

Editors read only the stubs, so the public classes need their docstrings there. Internal names get
no copy. The signatures are written by hand, because the Cython source has no Python types. A
docstring that the compiled module lacks stays as it is in the stub.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterator
from types import ModuleType
from typing import Final

import pyxdp_gossip
from pyxdp_gossip import _native
from pyxdp_gossip._native import rings
from tools.paths import ROOT

FOLDER: Final = ROOT / "pyxdp_gossip" / "_native"
STUBS: Final = {FOLDER / "__init__.pyi": _native, FOLDER / "rings.pyi": rings}
# These classes of `rings` are not part of the API.
INTERNAL: Final = ("BurstLoop", "FramePool", "places_by_queue", "UdpPort", "UdpQueues")

Definition = ast.ClassDef | ast.FunctionDef


def _documented(node: ast.stmt, parent: object) -> Iterator[tuple[Definition, str]]:
    """Yields a definition and its members, each with the docstring that it has when compiled."""
    if isinstance(node, Definition) and not node.name.startswith("_"):
        compiled = getattr(parent, node.name, None)
        if compiled is not None and compiled.__doc__:
            yield node, inspect.cleandoc(compiled.__doc__)
        for member in node.body:
            yield from _documented(member, compiled)


def _set_docstring(lines: list[str], node: Definition, text: str | None) -> None:
    """Replaces, adds or removes the docstring of a definition in the stub's lines."""
    first, indent = node.body[0], " " * (node.col_offset + 4)
    start = min(node.lineno for node in (first, *getattr(first, "decorator_list", ()))) - 1
    if text is None:
        new = ["..."] if len(node.body) == 1 else []
    else:
        new = [f'"""{text}\n"""' if "\n" in text else f'"""{text}"""']
    new = [textwrap.indent(line, indent) for line in new]
    if ast.get_docstring(node):
        lines[start : first.end_lineno] = new
    elif isinstance(first, ast.Expr):  # The body is an ellipsis, on the signature's last line.
        lines[start : start + 1] = [lines[start].replace(": ...", ":"), *new]
    else:
        lines[start:start] = new


def updated(stub: str, module: ModuleType) -> str:
    """Returns a stub's text with current docstrings. `ruff format` then sets the blank lines."""
    lines = stub.split("\n")
    for top in reversed(ast.parse(stub).body):  # An edit shifts only the lines after it.
        name = getattr(top, "name", "")
        is_public = name in pyxdp_gossip.__all__ or (module is rings and name not in INTERNAL)
        for node, text in reversed([*_documented(top, module)]):
            wanted = text if is_public else None
            if ast.get_docstring(node) != wanted:
                _set_docstring(lines, node, wanted)
    return "\n".join(lines)


if __name__ == "__main__":
    for path, module in STUBS.items():
        path.write_text(updated(path.read_text(), module))
