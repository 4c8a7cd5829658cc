# SPDX-License-Identifier: BSD-2-Clause
"""A damaged compressed capture is an error of the input, not a bug."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from pyxdp_gossip.cli.replay.pcap import Capture
from pyxdp_gossip.errors import ConfigError

GZIP_HEADER_BYTES = 10


def test_corrupt_deflate_data_is_reported_in_one_line(tmp_path: Path) -> None:
    path = tmp_path / "capture.pcap.gz"
    path.write_bytes(gzip.compress(bytes(100))[:GZIP_HEADER_BYTES] + b"\xff" * 100)
    with pytest.raises(ConfigError, match="decompressed"):
        Capture(path)
