# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a file whose existence cannot be determined does not count as missing."""

import pytest

from pyxdp_gossip.agent.dataplane.detach import _pins_exist
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.descriptors.folders import exists


def test_only_a_missing_file_counts_as_missing(tmp_path):
    (tmp_path / "file").touch()
    names = "file", "other", "file/below"
    assert [exists(tmp_path / name) for name in names] == [True, False, False]


def test_detach_reports_pins_that_it_cannot_look_up(tmp_path):
    """Root may enter any folder, so a name that is too long stands for a denied permission."""
    with pytest.raises(HostError, match="File name too long"):
        _pins_exist(tmp_path / ("p" * 300))
