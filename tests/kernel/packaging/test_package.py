# SPDX-License-Identifier: BSD-2-Clause
"""Installs the unmodified Debian package and tests it under this machine's systemd."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.kernel.packaging.this_system import package, this_system
from tests.systems.tree import Booted

FOLDER = "/etc/pyxdp-gossip"
CONFIG = """
[host]
id = 1
interface = "eth0"
[gossip]
group = "239.192.7.1:7946"
expect = 1
key_file = "{key_file}"
[announce]
table = 7946
check = "none"
[[service]]
vip = "198.51.100.1"
port = 443
protocol = "tcp"
"""


def configure(system: Booted, key_file: str = "gossip.key") -> None:
    system.run(f"cat > {FOLDER}/pop.toml <<'END'\n{CONFIG.format(key_file=key_file)}END\n")


def status(system: Booted) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(system.run("pyxdp-gossip status --json || true"))
    return found


@pytest.mark.full
def test_documented_key_rotation_works_at_each_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with this_system(tmp_path) as system:
        system.run(f"dpkg -i {package(tmp_path, monkeypatch)}")
        configure(system, "/run/credentials/pyxdp-gossip.service/gossip.key")
        system.run(f"pyxdp-gossip keygen --add {FOLDER}/gossip.key")
        system.run(f"pyxdp-gossip config check {FOLDER}/pop.toml")
        system.run("systemctl enable --now pyxdp-gossip")
        assert status(system)["keys"] == [1]
        system.run(f"pyxdp-gossip keygen --add {FOLDER}/gossip.key")
        assert json.loads(system.run("pyxdp-gossip reload --json"))["keys"] == [1, 2]
        system.run(f"tac {FOLDER}/gossip.key > /tmp/key; cat /tmp/key > {FOLDER}/gossip.key")
        system.run("systemctl reload pyxdp-gossip; pyxdp-gossip reload")
        assert status(system)["keys"] == [2, 1]
        system.run(f"sed -i '/^1 /d' {FOLDER}/gossip.key")
        assert json.loads(system.run("pyxdp-gossip reload --json"))["keys"] == [2]


@pytest.mark.full
def test_service_starts_after_a_detach_under_a_second_bpffs_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with this_system(tmp_path) as system:
        system.run(f"dpkg -i {package(tmp_path, monkeypatch)}")
        configure(system)
        system.run(f"pyxdp-gossip keygen --add {FOLDER}/gossip.key; systemctl start pyxdp-gossip")
        system.run("mount -t bpf bpf /sys/fs/bpf; ! systemctl restart pyxdp-gossip")
        detach = f"pyxdp-gossip detach --config {FOLDER}/pop.toml"
        system.run(f"systemctl stop pyxdp-gossip; {detach}; systemctl start pyxdp-gossip")
        assert status(system)["ready"]


@pytest.mark.full
def test_package_can_be_installed_upgraded_downgraded_and_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = (package(tmp_path, monkeypatch, f"0.1.0.post{day}") for day in (20261221, 20261222))
    with this_system(tmp_path) as system:
        system.run(f"apt-get install -y {old}")
        system.run("ls /usr/share/doc/pyxdp-gossip/examples/bgp/bird.conf")
        configure(system)
        unit = "systemctl show -P Result -P NRestarts -P ActiveState -P ExecMainStatus pyxdp-gossip"
        # This fails because there is no key file.
        system.run("! systemctl enable --now pyxdp-gossip")
        assert sorted(system.run(unit).split()) == ["0", "78", "exit-code", "failed"]
        system.run(f"pyxdp-gossip keygen --add {FOLDER}/gossip.key; systemctl start pyxdp-gossip")

        system.run(f"mv {FOLDER}/gossip.key /tmp")
        said = system.run(f"apt-get install -y {new}")
        assert "pyxdp-gossip did not restart" in said
        assert "20261222" in system.run("dpkg-query -W pyxdp-gossip")
        system.run(f"mv /tmp/gossip.key {FOLDER}; systemctl start pyxdp-gossip")
        system.run(f"apt-get install -y --allow-downgrades {old}")
        assert status(system)["ready"]

        shown = "ip route show table 7946; ip -d link show eth0"
        assert {"198.51.100.1", "prog/xdp"} <= set(system.run(shown).split())
        system.run("apt-get remove -y pyxdp-gossip")
        assert {"198.51.100.1", "prog/xdp"} & set(system.run(shown).split()) == {"198.51.100.1"}


@pytest.mark.full
def test_package_follows_debian_policy_and_systemd_rules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rules are Debian Policy 6.8, 9.3.3 and 10.7.3, and systemd.service(5).

    The systemd rule is that a reload reports whether it succeeded.
    """
    old, new = (package(tmp_path, monkeypatch, f"0.1.0.post{day}") for day in (20261221, 20261222))
    with this_system(tmp_path) as system:
        system.run(f"apt-get install -y {old}")
        configure(system)
        system.run(f"pyxdp-gossip keygen --add {FOLDER}/gossip.key")
        system.run("systemctl enable --now pyxdp-gossip pyxdp-gossip-export")

        system.run(f"sed -i.good 's/^id = 1/id = \"x\"/' {FOLDER}/pop.toml")
        system.run("! systemctl reload pyxdp-gossip")
        system.run(f"mv {FOLDER}/pop.toml.good {FOLDER}/pop.toml; systemctl reload pyxdp-gossip")

        policy, process = "/usr/sbin/policy-rc.d", "systemctl show -P MainPID pyxdp-gossip"
        system.run(f"printf '#!/bin/sh\nexit 101\n' > {policy}; chmod 755 {policy}")
        before = system.run(process)
        system.run(f"apt-get install -y {new}")
        assert system.run(process) == before
        system.run(f"rm {policy}; apt-get install -y --allow-downgrades {old}")
        assert system.run(process) != before

        system.run("apt-get purge -y pyxdp-gossip")
        left = f"find {FOLDER} /run/pyxdp-gossip /etc/systemd/system -name '*gossip*'"
        assert "gossip." not in system.run(f"{left} 2> /dev/null || true")
        system.run(f"apt-get install -y {new}")
        assert system.run("systemctl is-enabled pyxdp-gossip || true") == "disabled\n"
