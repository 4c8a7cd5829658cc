# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the source distribution builds a wheel, and that the wheel works on its own.

The build uses the tools of this environment, so it needs no network.
"""

from __future__ import annotations

import tarfile
import zipfile
from pathlib import Path

import pytest

from tests.kernel.packaging import source_distribution
from tests.kernel.packaging.source_distribution import run
from tests.source_files import source_files

sdist = source_distribution.sdist

PROGRAMS = (
    "redirect", "sessions", "observer", "xsk_all", "sent_resets", "dispatcher_entry", "link_entry",
)  # fmt: skip
OBJECTS = {f"pyxdp_gossip/linux/bpf/{name}.bpf.o" for name in PROGRAMS}


# This script checks that the installed package is imported, and that its BPF objects load.
USE = """
import sys, pyxdp_gossip
from pyxdp_gossip import cli
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
assert pyxdp_gossip.__file__.startswith(sys.argv[1]), pyxdp_gossip.__file__
for name in ("redirect", "sessions", "observer"):
    BpfObject(name).close()
"""


@pytest.fixture(scope="module")
def wheel(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Builds a wheel from the source distribution."""
    target = tmp_path_factory.mktemp("wheel")
    options = ["-q", "--no-build-isolation", "--no-deps", "--no-index", "-w", str(target)]
    run("-m", "pip", "wheel", *options, str(sdist), cwd=target)
    (built,) = target.glob("*.whl")
    return built


@pytest.mark.full
def test_source_distribution_holds_every_tracked_file(sdist: Path) -> None:
    with tarfile.open(sdist) as archive:
        names = {member.name.partition("/")[2] for member in archive if member.isfile()}
    assert set(source_files()) - names == set()
    assert not any(name.endswith((".o", ".so", ".pyc")) for name in names)


@pytest.mark.full
def test_wheel_holds_the_whole_package_and_nothing_outside_it(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
    assert names >= OBJECTS
    modules = {name for name in source_files() if name.endswith((".py", ".pyi", ".typed"))}
    assert {name for name in modules if name.startswith("pyxdp_gossip/")} <= names
    tops = {name.partition("/")[0] for name in names}
    assert all(top.startswith(("pyxdp_gossip-", "pyxdp_gossip")) for top in tops), tops


@pytest.mark.full
def test_installed_wheel_works_without_the_source_tree(wheel: Path, tmp_path: Path) -> None:
    place = tmp_path / "installed"
    options = ["-q", "--no-deps", "--no-index", "--target", str(place)]
    run("-m", "pip", "install", *options, str(wheel), cwd=tmp_path)
    run("-c", USE, str(place), cwd=tmp_path, path=str(place))
    version = run("-m", "pyxdp_gossip", "--version", cwd=tmp_path, path=str(place))
    assert version.startswith("pyxdp-gossip, version ")
    assert (place / "bin" / "pyxdp-gossip").is_file()
