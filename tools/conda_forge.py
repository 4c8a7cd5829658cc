# SPDX-License-Identifier: BSD-2-Clause
"""Installs programs from conda-forge into a folder of the project's own."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tools import needs
from tools.environment import for_downloads


def install(prefix: Path, *packages: str) -> None:
    """Creates an environment in `prefix`. Raises MissingError if there is no client for that."""
    needs.require("conda")
    channel = ["--override-channels", "-c", "conda-forge"]
    command = [str(needs.conda_client()), "create", "-q", "-y", "-p", str(prefix), *channel]
    subprocess.run([*command, *packages], env=for_downloads(), check=True)
