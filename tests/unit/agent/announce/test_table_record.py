# SPDX-License-Identifier: BSD-2-Clause
"""Tests the file that records which routing table has this host's routes."""

import pytest

from pyxdp_gossip.agent.announce import stale_routes
from pyxdp_gossip.config.config import Config


@pytest.mark.parametrize(
    ("content", "table"),
    [(b"7946\n", 7946), (b"-946\n", None), (b"9294967295\n", None), (b"\xff946\n", None)],
)
def test_damaged_record_of_the_table_is_ignored(tmp_path, monkeypatch, content, table):
    control = {"socket": str(tmp_path / "c.sock")}
    config = Config.from_dict({"gossip": {"insecure": True}, "control": control})
    (tmp_path / "c.announced").write_bytes(content)
    monkeypatch.setattr(stale_routes, "withdraw_all", lambda _: True)
    assert stale_routes.withdraw_replaced(config) == table
