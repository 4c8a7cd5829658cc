# SPDX-License-Identifier: BSD-2-Clause
"""Tests the warning of `doctor` about ManageForeignRoutes."""

from types import SimpleNamespace

import pytest

from pyxdp_gossip.cli.doctor import networkd, routing_daemon

NO, YES = (f"[Network]\n ManageForeignRoutes = {value}\n" for value in ("No", "yes"))
CASES = [
    ({}, True),
    ({"etc/networkd.conf": NO}, False),
    ({"etc/networkd.conf": "[Network]\n#ManageForeignRoutes=no"}, True),
    ({"etc/networkd.conf": "[DHCPv4]\nManageForeignRoutes=no"}, True),
    ({"etc/networkd.conf": NO + "ManageForeignRoutes=maybe"}, False),
    ({"etc/networkd.conf": NO, "lib/networkd.conf.d/a.conf": YES}, True),
    ({"etc/networkd.conf.d/a.conf": "", "lib/networkd.conf.d/a.conf": NO}, True),
    ({"etc/networkd.conf.d/a.conf": YES, "lib/networkd.conf.d/b.conf": NO}, False),
]


@pytest.mark.parametrize(("files", "deletes"), CASES)
@pytest.mark.parametrize("running", [{"systemd-network"}, set()])
def test_doctor_warns_where_networkd_deletes_routes(monkeypatch, tmp_path, files, deletes, running):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(networkd, "FOLDERS", (tmp_path / "etc", tmp_path / "lib"))
    monkeypatch.setattr(routing_daemon, "_daemons", running.intersection)
    monkeypatch.setattr(routing_daemon, "routes_of", lambda *_, **__: [])
    context = SimpleNamespace(config=SimpleNamespace(announce=SimpleNamespace(table=7946)))
    remedies = [finding.remedy for finding in routing_daemon.announced(context)]
    assert ("ManageForeignRoutes=no" in str(remedies)) == bool(deletes and running)
