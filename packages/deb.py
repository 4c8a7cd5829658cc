# SPDX-License-Identifier: BSD-2-Clause
"""Packs a wheel and all its dependencies into a Debian package.

The package needs only a Debian Python whose version is in `PYTHONS`. It needs no compiler, no
network, and no package that another program might require in a different version. A Debian upgrade
that brings a newer Python therefore leaves the package installed and its agent running.
"""

from __future__ import annotations

import argparse
import gzip
import os
import shutil
import subprocess
import sys
import tempfile
from email.utils import formatdate
from pathlib import Path
from typing import Final

from packaging.utils import parse_wheel_filename

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parent
NAME: Final = "pyxdp-gossip"
LIBRARY: Final = Path("usr/lib") / NAME
# The Python versions of Debian 12, Ubuntu 24.04, Debian 13 and later releases.
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
BY_PYTHON: Final = "_cffi_backend"  # The only module that is compiled for each Python version.
OLDEST_GLIBC: Final = 17  # The minor version of glibc 2.17, which manylinux2014 requires.
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
MAINTAINER: Final = "the pyxdp-gossip authors <root@localhost>"

COMPLETIONS: Final = {
    "bash": f"usr/share/bash-completion/completions/{NAME}",
    "zsh": f"usr/share/zsh/vendor-completions/_{NAME}",
    "fish": f"usr/share/fish/vendor_completions.d/{NAME}.fish",
}

LAUNCHER: Final = f"""#!/usr/bin/python3 -I
import sys

sys.path.insert(0, "/{LIBRARY}")
from pyxdp_gossip.__main__ import main

main()
"""
CONTROL: Final = """Package: {name}
Version: {version}
Architecture: {architecture}
Maintainer: {maintainer}
Section: net
Priority: optional
Installed-Size: {size}
Depends: python3 (>= {oldest}~), python3 (<< {too_new}~), libc6 (>= {glibc})
Suggests: bird2 | frr, bpftool, ethtool, tcpdump, nginx-light
Description: keeps connections alive when an ECMP router's next hops change
 The hosts of a point of presence use gossip to share which host owns each
 session. A host that receives a packet of another host's session tunnels it to
 the owner with XDP. The agent runs alongside nginx, HAProxy or Envoy.
"""
CHANGELOG: Final = """{name} ({version}) unstable; urgency=medium

  * See /usr/share/doc/{name}/CHANGELOG.md.

 -- {maintainer}  {date}
"""


def install(wheel: Path, glibc: int, machine: str, target: Path) -> None:
    """Installs the wheel and its dependencies into `target`, for all supported Pythons.

    Only binary wheels are used, because the running Python may have a different version.
    """
    oldest, *newer = PYTHONS
    _pip(oldest, glibc, machine, target, str(wheel))
    # The shebang lines of these scripts point to the build environment.
    shutil.rmtree(target / "bin", ignore_errors=True)
    for origin in target.glob("*.dist-info/direct_url.json"):  # It has the wheel's path.
        origin.unlink()
    (dist_info,) = target.glob("cffi-*.dist-info")
    cffi = dist_info.stem.replace("-", "==")
    for python in newer:
        with tempfile.TemporaryDirectory() as folder:
            _pip(python, glibc, machine, Path(folder), "--no-deps", cffi)
            for module in Path(folder).glob(f"{BY_PYTHON}.*.so"):
                shutil.copy(module, target)
    others = [path.name for path in target.rglob("*.cpython-*.so") if BY_PYTHON not in path.name]
    if others:
        sys.exit(
            f"{', '.join(others)}: built for only one Python version; see BY_PYTHON in "
            "packages/deb.py"
        )


def _pip(python: str, glibc: int, machine: str, target: Path, *arguments: str) -> None:
    """Runs `pip install` for the given Python version, glibc version and machine.

    Each older manylinux platform is listed too, because pip accepts only the named platforms.
    """
    older = [
        f"--platform=manylinux_2_{minor}_{machine}" for minor in range(OLDEST_GLIBC, glibc + 1)
    ]
    subprocess.run(
        [
            sys.executable, "-m", "pip", "install", "-qq", "--no-compile", "--only-binary=:all:",
            f"--python-version={python}", *older, f"--platform=manylinux2014_{machine}",
            f"--target={target}", *arguments,
        ],
        check=True,
    )  # fmt: skip


def add_documents(tree: Path, fields: dict[str, str]) -> None:
    """Adds the man page, the manual with its examples, and the files that Debian requires."""
    page = subprocess.run(
        [sys.executable, str(HERE / "man_page.py")], check=True, capture_output=True
    ).stdout
    manual = tree / "usr/share/man/man8" / f"{NAME}.8.gz"
    manual.parent.mkdir(parents=True)
    manual.write_bytes(gzip.compress(page, mtime=0))
    documents = tree / "usr/share/doc" / NAME
    shutil.copytree(ROOT / "docs", documents / "docs")
    bytecode = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "examples", documents / "examples", ignore=bytecode)
    for name in ("README.md", "SECURITY.md", "CHANGELOG.md"):
        shutil.copy(ROOT / name, documents)
    shutil.copy(HERE / "debian" / "copyright", documents)
    changelog = CHANGELOG.format(date=formatdate(localtime=True), **fields)
    (documents / "changelog.gz").write_bytes(gzip.compress(changelog.encode(), mtime=0))
    overrides = tree / "usr/share/lintian/overrides" / NAME
    overrides.parent.mkdir(parents=True)
    shutil.copy(HERE / "debian" / "lintian-overrides", overrides)


def add_completions(tree: Path) -> None:
    """Adds the completion script that click generates for each shell."""
    for shell, path in COMPLETIONS.items():
        written = subprocess.run(
            [sys.executable, "-m", "pyxdp_gossip"],
            env={**os.environ, "_PYXDP_GOSSIP_COMPLETE": f"{shell}_source"},
            check=True,
            capture_output=True,
        ).stdout
        target = tree / path
        target.parent.mkdir(parents=True)
        target.write_bytes(written)


def add_control(tree: Path, fields: dict[str, str]) -> None:
    """Adds the folder DEBIAN, with the control file and the maintainer scripts."""
    control = tree / "DEBIAN"
    control.mkdir()
    size = sum(path.stat().st_size for path in tree.rglob("*") if path.is_file()) // 1024
    control.joinpath("control").write_text(CONTROL.format(size=size, **fields))
    for script in ("postinst", "prerm", "postrm"):
        shutil.copy(HERE / "debian" / script, control / script)
        (control / script).chmod(0o755)


def build(wheel: Path) -> Path:
    """Builds pyxdp-gossip_VERSION_ARCHITECTURE.deb in the wheel's folder, and returns its path."""
    _, version, _, tags = parse_wheel_filename(wheel.name)
    tag = next(iter(tags))
    major, minor = PYTHONS[-1].split(".")
    _, glibc_major, glibc_minor, machine = tag.platform.split("_", 3)
    fields = {
        "name": NAME,
        "version": str(version),
        "oldest": PYTHONS[0],
        "too_new": f"{major}.{int(minor) + 1}",
        "architecture": ARCHITECTURES[machine],
        "maintainer": MAINTAINER,
        "glibc": f"{glibc_major}.{glibc_minor}",
    }
    with tempfile.TemporaryDirectory() as folder:
        tree = Path(folder) / "tree"
        install(wheel, int(glibc_minor), machine, tree / LIBRARY)
        launcher = tree / "usr/bin" / NAME
        launcher.parent.mkdir()
        launcher.write_text(LAUNCHER)
        launcher.chmod(0o755)
        units = tree / "usr/lib/systemd/system"
        units.mkdir(parents=True)
        for unit in (ROOT / "examples/systemd").iterdir():
            shutil.copy(unit, units)
        (tree / "etc" / NAME).mkdir(parents=True)
        hook = tree / "usr/share/python3/runtime.d" / f"{NAME}.rtupdate"
        hook.parent.mkdir(parents=True)
        shutil.copy(HERE / "debian" / "rtupdate", hook)
        hook.chmod(0o755)
        add_documents(tree, fields)
        add_completions(tree)
        add_control(tree, fields)
        package = wheel.parent / f"{NAME}_{version}_{fields['architecture']}.deb"
        command = ["dpkg-deb", "--root-owner-group", "--build", str(tree), str(package)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return package


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("wheel", type=Path, nargs="+", help="a wheel built by `make wheel`")
    for wheel_path in parser.parse_args().wheel:
        print(build(wheel_path))
