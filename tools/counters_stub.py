# SPDX-License-Identifier: BSD-2-Clause
"""Generates forward/_counters.pyi, the type stub for `Statistics`. `make stubs` runs it."""

from __future__ import annotations

from pyxdp_gossip.forward.stats import COUNTERS, attribute_docstring
from tools.paths import ROOT

STUB = ROOT / "pyxdp_gossip" / "forward" / "_counters.pyi"
COLUMNS = 100
HEAD = '''# SPDX-License-Identifier: BSD-2-Clause
"""The attributes of Statistics, which stats.py makes at run time of csrc/packet/stats.h.

Written by `make stubs`; do not edit.
"""

from typing import Final

class CounterAttributes:
    """One attribute for each counter."""

    __slots__ = ()
'''


def stub() -> str:
    """Returns the text of the stub file."""
    lines = [HEAD]
    for name, action, sentence in COUNTERS:
        text = attribute_docstring(action, sentence)
        line = f'    """{text}"""'
        if len(line) > COLUMNS:
            sentence, _, rest = text.rpartition(". ")
            line = f'    """{sentence}.\n\n    {rest}\n    """'
        lines.append(f"    {name}: Final[int]\n{line}\n")
    return "".join(lines)


if __name__ == "__main__":
    STUB.write_text(stub())
