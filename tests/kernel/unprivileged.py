# SPDX-License-Identifier: BSD-2-Clause
"""Runs Python code in a process that lacks some capabilities."""

from __future__ import annotations

import subprocess
import sys
import textwrap

from tools.paths import ROOT

# This command runs another without the capabilities that the package uses. Root needs the remaining
# one to reach a checkout in another user's private home.
WITHOUT_PRIVILEGES = ("setpriv", "--bounding-set=-all,+dac_read_search", "--inh-caps=-all")
CAP_DAC_READ_SEARCH = 2


def run_without(capabilities: str, code: str, limit: str = "") -> str:
    """Runs Python code without these comma-separated capabilities, and returns its output.

    `limit` is an optional `ulimit -l` command, with its value in KiB.
    """
    dropped = ",".join(f"-{name}" for name in capabilities.split(","))
    script = f'{limit} exec setpriv --bounding-set={dropped} --inh-caps={dropped} "$@"'
    child = subprocess.run(
        ["bash", "-c", script, "bash", sys.executable, "-c", textwrap.dedent(code)],
        cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert child.returncode == 0, child.stderr
    return child.stdout.strip()
