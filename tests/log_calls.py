# SPDX-License-Identifier: BSD-2-Clause
"""Extracts the log events and their fields from the package's source code."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tools.paths import ROOT

PACKAGE = ROOT / "pyxdp_gossip"
WRITES = re.compile(r"log\.(debug|info|warning|error)\b")


def fields_of(call: ast.Call) -> list[str]:
    """Returns the field names of a log call, including fields that are only sometimes logged."""
    keys = [key for node in ast.walk(call) if isinstance(node, ast.Dict) for key in node.keys]
    optional = [str(key.value) for key in keys if isinstance(key, ast.Constant)]
    return [
        keyword.arg for keyword in call.keywords if keyword.arg and keyword.arg != "text"
    ] + optional


def events(package: Path = PACKAGE) -> dict[str, list[str]]:
    """Maps each log event to the fields of all its calls, except for the common field `text`."""
    found: dict[str, dict[str, None]] = {}
    for path in sorted(package.rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and WRITES.search(ast.unparse(node.func)):
                event = node.args[0]
                place = f"{path.name}:{node.lineno}: no constant"
                name = str(event.value) if isinstance(event, ast.Constant) else place
                found.setdefault(name, {}).update(dict.fromkeys(fields_of(node)))
            # The checks in agent/dataplane/checks/host_settings.py declare their events and fields.
            elif isinstance(node, ast.Call) and ast.unparse(node.func) == "Check":
                name, *fields = map(ast.literal_eval, node.args[2:])
                found.setdefault(name, {}).update(dict.fromkeys(sum(fields, ("interface",))))
    return {name: list(fields) for name, fields in found.items()}
