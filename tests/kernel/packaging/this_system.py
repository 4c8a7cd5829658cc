# SPDX-License-Identifier: BSD-2-Clause
"""Boots this machine's own Debian as a container with systemd, to test the package as shipped.

The container runs on an overlay of the root file system, so all changes are discarded afterwards.
"""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from packages import deb
from tests.kernel.namespaces import command
from tests.systems.tree import Booted, Tree
from tools.paths import ROOT

UNITS: Final = "usr/lib/systemd/system"
STARTED_AT_BOOT: Final = (f"{UNITS}/*.wants", f"{UNITS}-generators", "etc/systemd/system")
NETWORK: Final = "ip link set lo up; ip link add eth0 type veth peer far; ip link set far up"
ADDRESS: Final = "ip link set eth0 up; ip addr add 10.8.0.11/24 dev eth0"


def package(folder: Path, monkeypatch: pytest.MonkeyPatch, version: str = "0.1.0") -> Path:
    """Builds the Debian package as `make deb` does.

    There is no wheel here, so its Python packages are symbolic links into this environment.
    """

    def link(_wheel: Path, _glibc: int, _machine: str, target: Path) -> None:
        target.mkdir(parents=True)
        for path in (ROOT / "pyxdp_gossip", *Path(sysconfig.get_path("purelib")).iterdir()):
            (target / path.name).symlink_to(path)

    monkeypatch.setattr(deb, "install", link)
    return deb.build(folder / f"pyxdp_gossip-{version}-cp311-abi3-manylinux_2_17_x86_64.whl")


@contextmanager
def this_system(folder: Path) -> Iterator[Booted]:
    """Boots the container with one interface, eth0, and without this machine's enabled services."""
    assert shutil.which("systemctl"), "systemd is not installed: make test-setup"
    if sysconfig.get_python_version() not in debian_python():
        pytest.skip("Debian's Python is of another version than this environment's")
    layers, root = folder / "layers", folder / "root"
    layers.mkdir()
    root.mkdir()
    command("mount", "-t", "tmpfs", "tmpfs", str(layers))
    try:
        for name in ("upper", "work"):
            (layers / name).mkdir()
        options = f"lowerdir=/,upperdir={layers}/upper,workdir={layers}/work"
        command("mount", "-t", "overlay", "overlay", "-o", options, str(root))
        try:
            for pattern in STARTED_AT_BOOT:
                for path in root.glob(pattern):
                    shutil.rmtree(path)
            (root / "etc/systemd/system").mkdir()
            # This machine's policy for starting services must not apply in the container.
            (root / "usr/sbin/policy-rc.d").unlink(missing_ok=True)
            (root / UNITS / "default.target").unlink()
            (root / UNITS / "default.target").write_text("[Unit]\nDescription=This test's system\n")
            with Tree(root, folder / "system.log").booted() as system:
                system.run(f"{NETWORK}; {ADDRESS}")
                yield system
        finally:
            command("umount", str(root))
    finally:
        command("umount", str(layers))


def debian_python() -> str:
    """Returns the version string of /usr/bin/python3."""
    return subprocess.run(
        ["/usr/bin/python3", "--version"], capture_output=True, text=True, check=False
    ).stdout
