# SPDX-License-Identifier: BSD-2-Clause
"""Starts `pyxdp-gossip export` on a host, and reads its samples."""

from __future__ import annotations

import sys

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.processes import Process, python_command

URL = "http://127.0.0.1:9469/metrics"
FETCH = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], timeout=5).read().decode())"


def fetch(box: Box, url: str) -> str:
    """Fetches a URL from host 1. Returns an empty string while no server responds."""
    try:
        return box.run_in(box.host_namespace(1), [sys.executable, "-c", FETCH, url])
    except Exception:
        return ""


def figures(box: Box) -> dict[str, float]:
    """Returns the value of every exported sample, keyed by its name with labels."""
    lines = fetch(box, URL).splitlines()
    rows = (line.rpartition(" ") for line in lines if line and not line.startswith("#"))
    return {name: float(value) for name, _, value in rows}


def start_export(box: Box) -> Process:
    argv = python_command("pyxdp_gossip", "export", "--config", str(box.agent(1).config))
    return box.start_on_host(1, "export", argv)
