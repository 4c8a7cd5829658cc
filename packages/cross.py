# SPDX-License-Identifier: BSD-2-Clause
"""Runs a command in an environment in which setuptools and auditwheel build for arm64.

The headers and libraries come from a sysroot: the arm64 packages of this machine's Debian release,
unpacked under build/. apt downloads them from the machine's own sources, but with separate lists
and an empty package database, so dpkg needs no foreign architecture.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Final

SYSROOT: Final = Path(__file__).resolve().parents[1] / "build" / "sysroot-arm64"
TRIPLET: Final = "aarch64-linux-gnu"
PYTHON: Final = f"python{sysconfig.get_python_version()}"
# The build does not use the interpreter, but with it qemu-user can run the result.
PACKAGES: Final = ("libc6-dev", "libbpf-dev", "libxdp-dev", f"lib{PYTHON}-dev", PYTHON)
# This module holds the target's compiler flags and the suffix of its extension modules.
SYSCONFIG_MODULE: Final = f"_sysconfigdata__{TRIPLET}"

# The hooks are cleared, because they would change the machine's own caches.
APT_CONF: Final = """
#clear APT::Architectures;
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Architecture "arm64";
APT::Architectures {{ "arm64"; }};
APT::Install-Recommends "false";
Acquire::Languages "none";
Dir::Cache "{folder}";
Dir::Cache::archives "archives";
Dir::State "{folder}";
Dir::State::lists "lists";
Dir::State::status "{folder}/status";
"""


def download(folder: Path) -> list[Path]:
    """Downloads `PACKAGES` and all their dependencies into `folder`, and returns the files."""
    for name in ("archives", "lists"):
        (folder / name / "partial").mkdir(parents=True)
    (folder / "status").touch()
    (folder / "apt.conf").write_text(APT_CONF.format(folder=folder))
    for words in (["update"], ["install", "--download-only", *PACKAGES]):
        command = ["apt-get", "-qq", "-c", str(folder / "apt.conf"), *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode and words != ["update"]:  # A third party's source may fail.
            sys.exit(f"{done.stderr}apt's sources must offer {', '.join(PACKAGES)} for arm64")
    return sorted(folder.glob("archives/*.deb"))


def unpack(packages: list[Path], tree: Path) -> None:
    """Unpacks the packages into a tree with a merged /usr, whose links all stay inside it."""
    (tree / "usr/lib").mkdir(parents=True)
    (tree / "lib").symlink_to("usr/lib")
    for package in packages:
        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
        subprocess.run(["tar", "-x", "--keep-directory-symlink"], input=files, cwd=tree, check=True)
    for link in [path for path in (tree / "usr").rglob("*") if path.is_symlink()]:
        target = link.readlink()
        if target.is_absolute():
            link.unlink()
            link.symlink_to(os.path.relpath(tree / target.relative_to("/"), link.parent))


def fetch(sysroot: Path) -> None:
    """Creates the sysroot, unless it has `PACKAGES` already. A failure leaves no partial tree."""
    stamp, wanted = sysroot / "packages.txt", "\n".join(PACKAGES)
    if stamp.exists() and stamp.read_text() == wanted:
        return
    print(
        "downloading the arm64 headers and libraries into build/ (nothing is installed)", flush=True
    )
    sysroot.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=sysroot.parent) as folder:
        tree = Path(folder) / "tree"
        unpack(download(Path(folder)), tree)
        # The module gets its own folder, so that PYTHONPATH does not expose the rest of the
        # target's standard library.
        (tree / "sysconfig").mkdir()
        shutil.copy(tree / "usr/lib" / PYTHON / f"{SYSCONFIG_MODULE}.py", tree / "sysconfig")
        (tree / stamp.name).write_text(wanted)
        shutil.rmtree(sysroot, ignore_errors=True)
        tree.rename(sysroot)


def environment(sysroot: Path) -> dict[str, str]:
    """Returns the variables that select the cross compiler, the sysroot and the wheel's tag."""
    compiler = shlex.join([f"{TRIPLET}-gcc", f"--sysroot={sysroot}"])
    return {
        "CC": compiler,
        "LDSHARED": f"{compiler} -shared",
        "CPPFLAGS": shlex.quote(f"-I{sysroot}/usr/include/{PYTHON}"),
        "PYTHONPATH": str(sysroot / "sysconfig"),
        "_PYTHON_SYSCONFIGDATA_NAME": SYSCONFIG_MODULE,
        "_PYTHON_HOST_PLATFORM": "linux-aarch64",
        "AUDITWHEEL_LD_LIBRARY_PATH": str(sysroot / "usr/lib" / TRIPLET),
        # auditwheel runs `strip` without a prefix.
        "PATH": f"/usr/{TRIPLET}/bin:{os.environ['PATH']}",
    }


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit("usage: cross.py COMMAND [ARGUMENT...]")
    fetch(SYSROOT)
    os.execvpe(sys.argv[1], sys.argv[1:], os.environ | environment(SYSROOT))
