# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a damaged host id file counts as missing."""

import pytest

from pyxdp_gossip.agent.dataplane.uplink_choice import read_id_file

DAMAGED = {"cut": '{"id": 3, "ma', "no object": "[3]", "nested": "[" * 100_000}


@pytest.mark.parametrize("text", DAMAGED.values(), ids=DAMAGED)
def test_damaged_id_file_counts_as_missing(tmp_path, text):
    (path := tmp_path / "host-id").write_text(text)
    assert read_id_file(path) == {}
