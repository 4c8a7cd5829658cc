# SPDX-License-Identifier: BSD-2-Clause
"""Tests the choice of the packages' architecture, and the sysroot of a cross build."""

from __future__ import annotations

import os
import runpy
import subprocess
from pathlib import Path

import pytest

from packages import cross
from tools import needs
from tools.paths import ROOT

LIBRARIES = Path("usr/lib") / cross.TRIPLET


def dry_run(machine: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Returns what `make deb` would run on a machine of that architecture."""
    return subprocess.run(
        ["make", "--dry-run", "deb", f"NATIVE_ARCH={machine}", *words],
        cwd=ROOT, env={"PATH": os.environ["PATH"], "ARCH": "x86", "DIST": "bookworm"},
        capture_output=True, text=True, check=False,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("machine", "words", "error"),
    [
        ("amd64", ["ARCH=aarch64"], "ARCH=aarch64: this machine builds only for: amd64 arm64."),
        ("amd64", ["ARCH=amd64 arm64"], "builds only for: amd64 arm64."),
        ("amd64", ["ARCH="], "builds only for: amd64 arm64."),
        ("arm64", ["ARCH=amd64"], "builds only for: arm64."),
        ("amd64", ["ARCH=arm64", "PYTHONS=python3.13"], "leave out PYTHONS"),
        ("amd64", ["DIST="], "DIST is empty"),
    ],
)
def test_wrong_variable_stops_make_at_once(machine: str, words: list[str], error: str) -> None:
    done = dry_run(machine, *words)
    assert (done.returncode, done.stdout) == (2, "")
    assert error in done.stderr


@pytest.mark.parametrize(
    ("machine", "words", "is_cross"),
    [
        ("amd64", [], False),
        ("amd64", ["ARCH=arm64"], True),
        ("arm64", [], False),
        ("arm64", ["ARCH=arm64"], False),
    ],
)
def test_only_a_foreign_architecture_is_cross_built(
    machine: str, words: list[str], is_cross: bool
) -> None:
    done = dry_run(machine, *words)
    assert done.returncode == 0, done.stderr
    assert ("packages/cross.py" in done.stdout) == is_cross
    assert ("gcc-aarch64-linux-gnu" in done.stdout) == is_cross


def test_build_removes_only_the_packages_that_it_replaces(tmp_path: Path) -> None:
    kept = {"notes.txt", "pyxdp-gossip_1_amd64.deb", "pyxdp_gossip-1-manylinux_2_34_x86_64.whl"}
    replaced = {"pyxdp-gossip_1_arm64.deb", "pyxdp_gossip-1-manylinux_2_34_aarch64.whl"}
    dist = tmp_path / "my packages"
    dist.mkdir()
    for name in kept | replaced:
        (dist / name).touch()
    lines = dry_run("amd64", "ARCH=arm64", f"DIST={dist}").stdout.splitlines()
    removals = "\n".join(line for line in lines if line.startswith("rm "))
    subprocess.run(["sh", "-ec", removals], cwd=tmp_path, check=True)
    assert {path.name for path in dist.iterdir()} == kept


@pytest.mark.parametrize(("target", "is_weak"), [("linux-x86_64", False), ("linux-aarch64", True)])
def test_bpf_memory_order_follows_the_target(
    target: str, is_weak: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("setuptools.setup", lambda **_: None)
    build_bpf = runpy.run_path(str(ROOT / "setup.py"))["build_bpf"]
    source = tmp_path / "probe.bpf.c"
    source.write_text("#ifdef XG_WEAK_ORDER\nint has_barriers;\n#endif\n")
    monkeypatch.setitem(build_bpf.__globals__, "BPF_SOURCES", [source])
    monkeypatch.setenv("_PYTHON_HOST_PLATFORM", target)
    build_bpf(tmp_path)
    assert (b"has_barriers" in (tmp_path / "probe.bpf.o").read_bytes()) == is_weak


@pytest.fixture
def downloads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Replaces apt by one package that is laid out as in Debian 12, and records each download."""
    tree, package = tmp_path / "package", tmp_path / "package.deb"
    files = {
        "DEBIAN/control": "Package: zlib\nVersion: 1\nArchitecture: arm64\n",
        f"lib/{cross.TRIPLET}/libz.so.1": "zlib",
        f"usr/lib/{cross.PYTHON}/{cross.SYSCONFIG_MODULE}.py": "",
    }
    for name, text in files.items():
        (tree / name).parent.mkdir(parents=True)
        (tree / name).write_text(text)
    (tree / LIBRARIES).mkdir()
    (tree / LIBRARIES / "libz.so").symlink_to(f"/lib/{cross.TRIPLET}/libz.so.1")
    needs.require("apt")
    subprocess.run(["dpkg-deb", "--nocheck", "--build", tree, package], check=True)
    folders: list[Path] = []

    def download(folder: Path) -> list[Path]:
        folders.append(folder)
        return [package]

    monkeypatch.setattr(cross, "download", download)
    return folders


@pytest.mark.usefixtures("downloads")
def test_absolute_link_resolves_inside_the_sysroot(tmp_path: Path) -> None:
    libraries = tmp_path / "sysroot" / LIBRARIES
    cross.fetch(tmp_path / "sysroot")
    assert (libraries / "libz.so").resolve(strict=True) == libraries / "libz.so.1"


def test_sysroot_is_downloaded_again_only_for_other_packages(
    downloads: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cross.fetch(tmp_path / "sysroot")
    cross.fetch(tmp_path / "sysroot")
    assert len(downloads) == 1
    monkeypatch.setattr(cross, "PACKAGES", ("zlib",))
    cross.fetch(tmp_path / "sysroot")
    assert len(downloads) == 2
