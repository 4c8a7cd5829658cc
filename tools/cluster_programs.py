# SPDX-License-Identifier: BSD-2-Clause
"""Fetches Kubernetes, etcd, Helm and Traefik from conda-forge into build/cluster."""

from __future__ import annotations

import shutil
import subprocess
import sys
from typing import Final

from tools.paths import ROOT

PREFIX: Final = ROOT / "build" / "cluster"
BIN: Final = PREFIX / "bin"
PACKAGES: Final = (
    "kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "kubernetes-helm",
    "etcd", "traefik",
)  # fmt: skip


def fetch() -> None:
    """Fetches the programs, unless they are there already."""
    if (BIN / "helm").exists() and (BIN / "traefik").exists():
        return
    tool = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    if tool is None:
        sys.exit("Kubernetes comes from conda-forge: install micromamba, mamba or conda")
    channel = ["--override-channels", "-c", "conda-forge"]
    subprocess.run([tool, "create", "-q", "-y", "-p", PREFIX, *channel, *PACKAGES], check=True)


if __name__ == "__main__":
    fetch()
