# SPDX-License-Identifier: BSD-2-Clause
"""Tests shell completion, and the completion files of the Debian package."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

from packages.deb import COMPLETIONS, add_completions


def test_completion_files_exist_for_each_shell_and_work_in_bash(tmp_path: Path) -> None:
    add_completions(tmp_path)
    assert all("pyxdp-gossip" in (tmp_path / path).read_text() for path in COMPLETIONS.values())
    command = tmp_path / "pyxdp-gossip"
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m pyxdp_gossip "$@"\n')
    command.chmod(0o755)
    script = (
        f". {tmp_path / COMPLETIONS['bash']}; COMP_WORDS=(pyxdp-gossip un); COMP_CWORD=1; "
        "_pyxdp_gossip_completion pyxdp-gossip 2>/dev/null; echo ${COMPREPLY[@]}"
    )
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(["bash", "-c", script], env=environment, capture_output=True, text=True)
    assert done.stdout == "undrain\n", done.stderr
