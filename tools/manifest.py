# SPDX-License-Identifier: BSD-2-Clause
"""Generates the plain manifest from the Helm chart, for `kubectl apply`."""

from __future__ import annotations

import subprocess
from typing import Final

from tools.cluster_programs import BIN
from tools.paths import ROOT

CHART: Final = ROOT / "charts" / "pyxdp-gossip"
PATH: Final = ROOT / "charts" / "pyxdp-gossip.yaml"
PLACEHOLDER: Final = "YOUR-IMAGE"
HEAD: Final = f"""# `make manifest` generates this file from the chart.
# Replace {PLACEHOLDER} before you apply it.
apiVersion: v1
kind: Namespace
metadata:
  name: pyxdp-gossip
  labels:
    pod-security.kubernetes.io/enforce: privileged
"""


def render() -> str:
    """Returns the manifest."""
    words = f"template pyxdp-gossip -n pyxdp-gossip --set image={PLACEHOLDER}"
    text = subprocess.check_output([BIN / "helm", *words.split(), CHART], text=True)
    lines = text.splitlines(keepends=True)
    return HEAD + "".join(line for line in lines if "managed-by: Helm" not in line)


if __name__ == "__main__":
    PATH.write_text(render())
