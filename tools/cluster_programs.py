# SPDX-License-Identifier: BSD-2-Clause
"""Fetches Kubernetes, etcd, Helm and Traefik from conda-forge into build/cluster."""

from __future__ import annotations

import sys
from typing import Final

from tools import conda_forge
from tools.locks import locked
from tools.needs import MissingError
from tools.paths import ROOT

PREFIX: Final = ROOT / "build" / "cluster"
BIN: Final = PREFIX / "bin"
PACKAGES: Final = (
    "kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "kubernetes-helm",
    "etcd", "traefik",
)  # fmt: skip


def fetch() -> None:
    """Fetches the programs, unless they are there already."""
    try:
        with locked(PREFIX):
            if not ((BIN / "helm").exists() and (BIN / "traefik").exists()):
                conda_forge.install(PREFIX, *PACKAGES)
    except MissingError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    fetch()
