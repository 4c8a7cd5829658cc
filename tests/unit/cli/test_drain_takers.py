# SPDX-License-Identifier: BSD-2-Clause
"""Tests which hosts `drain` names as the ones that accept new sessions."""

import json

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli import drain


@pytest.mark.parametrize(("confirmed", "status", "named"), [([3], 0, [2, 3]), ([], 1, [])])
def test_drain_names_all_serving_hosts_once_one_confirms(monkeypatch, confirmed, status, named):
    before = {"sessions": 0, "draining": False, "takers": [2, 3], "members": [], "services": []}
    reply = {"takers": confirmed, "only_here": []}
    monkeypatch.setattr(drain, "read_status", lambda _: before)
    monkeypatch.setattr(drain, "send_request", lambda *_, **__: reply)
    done = CliRunner().invoke(drain.drain_command, ["--json", "--socket", "agent.sock"])
    assert (done.exit_code, json.loads(done.stdout)["takers"]) == (status, named)
