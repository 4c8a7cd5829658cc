# SPDX-License-Identifier: BSD-2-Clause
"""Downloads the guest's kernels and QEMU as Debian packages, verified by apt, into a cache folder.

Nothing is installed: QEMU and each kernel are unpacked into separate folders, and later runs use
those folders without calling apt.
"""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tools import needs
from tools.apt import Apt, codename, run
from tools.locks import locked
from tools.needs import CannotRunError
from tools.paths import ROOT

CACHE: Final = ROOT / "build" / "vm"
# The Debian suite of the recent kernel. virtio-net supports AF_XDP zero-copy since Linux 6.13.
SUITE: Final = "trixie-backports"
OLDEST: Final = "bookworm"  # Debian 12 has Linux 6.1, the oldest supported kernel.
STABLE: Final = "trixie"  # Debian 13 has Linux 6.12.
RELEASES: Final = (OLDEST, STABLE)
# The key in KERNELS of SUITE's generic kernel. Unlike the cloud kernel, it has the drivers for real
# NICs.
NICS: Final = "nics"
SUITES: Final = (SUITE, *RELEASES)
# The suite that supplies QEMU on Debian 12, whose own QEMU has no igb model.
BACKPORTS: Final = f"{OLDEST}-backports"
NEWER: Final = "forky"  # Debian 14 supplies the xdp-tools source, and a proxy built with recent Go.
SERVERS: Final = "trixie"  # Debian 13 is the first release whose nginx and HAProxy support HTTP/3.
CLOUD: Final = "linux-image-cloud-amd64"
GENERIC: Final = "linux-image-amd64"
KERNELS: Final = {
    SUITE: (SUITE, CLOUD),
    OLDEST: (OLDEST, CLOUD),
    STABLE: (STABLE, CLOUD),
    NICS: (SUITE, GENERIC),
}
"""Maps each kernel to its Debian suite and package."""
OWN_KERNELS: Final = {"Debian": CLOUD, "Ubuntu": "linux-image-virtual"}
QEMU: Final = "qemu-system-x86"
EMULATORS: Final = {
    "amd64": ("emulator", QEMU, "qemu-system-x86_64"),
    "arm64": ("emulator-arm64", "qemu-system-arm", "qemu-system-aarch64"),
}
"""Maps each architecture to the folder, the package and the program of its QEMU."""
WITH_DEPENDENCIES: Final = ("install", "-y", "--download-only", "--no-install-recommends")
APT: Final = Apt(CACHE)


@dataclass(frozen=True, slots=True)
class Emulator:
    """A downloaded QEMU in `tree`, and the name of its program."""

    tree: Path
    program: str

    @property
    def qemu(self) -> str:
        """The path of the unpacked QEMU, or of the installed QEMU if none was unpacked."""
        unpacked = self.tree / "usr/bin" / self.program
        return str(unpacked) if unpacked.exists() else shutil.which(self.program) or self.program

    @property
    def libraries(self) -> str:
        """Folders for LD_LIBRARY_PATH."""
        folders = sorted(
            {str(library.parent) for library in self.tree.glob("**/x86_64-linux-gnu/*.so.*")}
        )
        return os.pathsep.join(folders)

    @property
    def firmware(self) -> list[str]:
        """The folders that QEMU searches for the guest's firmware files."""
        places = [self.tree / "usr/share", Path("/usr/share")]
        found = [place / name for place in places for name in ("qemu", "seabios")]
        return [str(folder) for folder in found if folder.is_dir()]


@dataclass(frozen=True, slots=True)
class Parts(Emulator):
    """The downloaded parts of a guest: QEMU, and a kernel in `kernel_tree`."""

    kernel_tree: Path
    versions: dict[str, str]

    @property
    def kernel(self) -> Path:
        """The bootable kernel."""
        return _only(self.kernel_tree, "usr/lib/modules/*/vmlinuz", "boot/vmlinuz-*")

    @property
    def modules(self) -> Path:
        """The folder of the kernel's modules."""
        return _only(self.kernel_tree, "usr/lib/modules/*/kernel", "lib/modules/*/kernel")

    def __str__(self) -> str:
        [kernel, *_] = [name for name in self.versions if name != QEMU]
        return f"{kernel} {self.versions[kernel]}, {QEMU} {self.versions[QEMU]}"


def _only(tree: Path, *patterns: str) -> Path:
    found = [path for pattern in patterns for path in tree.glob(pattern)]
    if len(found) != 1:
        raise CannotRunError(f"{tree} is not as expected: remove it, and it is fetched again")
    return found[0]


# Each of the following functions downloads what is not cached. It raises CannotRunError if this
# machine is unsupported, or if a package is unavailable.


def parts(kernel: str = SUITE) -> Parts:
    """Returns QEMU and one of KERNELS."""
    suite, package = KERNELS[kernel]
    return _parts(emulator(), _fetch(kernel, suite, lambda: _kernel_download(package, f"/{suite}")))


def oldest_generic_parts() -> Parts:
    """Returns QEMU and the generic kernel of OLDEST. Unlike the cloud kernel, it has 9p."""
    tree = _fetch(f"{OLDEST}-generic", OLDEST, lambda: _kernel_download(GENERIC, f"/{OLDEST}"))
    return _parts(emulator(), tree)


def own_parts() -> Parts:
    """Returns QEMU and a kernel of this machine's own suite, which may be one of Ubuntu."""
    if platform.machine() != "x86_64":
        raise CannotRunError(f"the guest is x86_64, and this machine is {platform.machine()}")
    _, package, program = EMULATORS["amd64"]
    qemu = _fetch("own-emulator", "", lambda: [*WITH_DEPENDENCIES, package])
    kernel = _fetch("own-kernel", "", lambda: _kernel_download(OWN_KERNELS[APT.mirror.origin]))
    return _parts(Emulator(qemu, program), kernel)


def emulator(architecture: str = "amd64") -> Emulator:
    """Returns the QEMU for guests of one of EMULATORS."""
    needs.require("debian")
    folder, package, program = EMULATORS[architecture]
    suite = BACKPORTS if codename() == OLDEST else ""
    target = ["-t", suite] if suite else []
    return Emulator(_fetch(folder, suite, lambda: [*WITH_DEPENDENCIES, *target, package]), program)


def fetch_source(package: str) -> Path:
    """Returns a package's upstream tarball from the suite NEWER. It is not cached."""
    needs.require("debian")
    with locked(CACHE / "apt"):
        APT.update(NEWER, "deb-src")
        shutil.rmtree(APT.archives)
        APT.get("source", "--download-only", "--only-source", package)
        tarball = _only(APT.archives, f"{package}_*.orig.tar.*[!c]")  # This skips the .asc file.
        return tarball.replace(CACHE / tarball.name)


def fetch_program(package: str) -> Path:
    """Returns the folder of an unpacked package of the suite NEWER."""
    return _fetch(package, NEWER, lambda: ["download", f"{package}/{NEWER}"])


def fetch_tree(*programs: str) -> Path:
    """Returns a folder with packages of the suite SERVERS and all that they need, even libc."""
    words = ["-o", "Dir::State::status=/dev/null", *WITH_DEPENDENCIES, "-t", SERVERS, *programs]
    return _fetch("-".join(programs), SERVERS, lambda: words)


def mirror() -> str:
    """Returns the URI from which this machine gets its own Debian suite."""
    needs.require("debian")
    with locked(CACHE / "apt"):
        return APT.mirror.repo_uri


def _fetch(name: str, suite: str, arguments: Callable[[], list[str]]) -> Path:
    """Returns the folder `name` with the unpacked downloads of apt-get.

    Args:
        suite: The Debian suite that is needed, or "" for only that of this machine.
        arguments: Returns the arguments of apt-get, once apt has the lists.
    """
    if suite:
        needs.require("debian")
    tree, stamp = CACHE / name, CACHE / f"{name}.json"
    with locked(CACHE / "apt"):
        if not stamp.exists():
            APT.update(suite)
            for folder in (tree, APT.archives):
                shutil.rmtree(folder, ignore_errors=True)
            APT.get(*arguments())
            stamp.write_text(json.dumps(_unpack(tree)))
    return tree


def _unpack(tree: Path) -> dict[str, str]:
    """Unpacks apt's downloads, and returns the versions of QEMU and the kernel among them."""
    tree.mkdir()
    versions = {}
    for package in sorted(APT.archives.glob("*.deb")):
        run("dpkg-deb", "-x", str(package), str(tree))
        name, version = run("dpkg-deb", "-W", str(package)).split()
        if name == QEMU or name.startswith("linux-"):
            versions[name] = version
    return versions


def _parts(found: Emulator, kernel_tree: Path) -> Parts:
    versions: dict[str, str] = {}
    for tree in (kernel_tree, found.tree):
        versions |= json.loads(tree.with_suffix(".json").read_text())
    if QEMU not in versions:
        versions[QEMU] = run("dpkg-query", "-W", "-f", "${Version}", QEMU)
    return Parts(found.tree, found.program, kernel_tree, versions)


def _kernel_download(metapackage: str, suffix: str = "") -> list[str]:
    """Returns apt-get's arguments for the one to three packages of a kernel.

    Args:
        suffix: "/SUITE", or "" for this machine's suite.
    """
    release = r"linux-(?:image|binary|modules)-\d[\w.+~-]*"
    found: list[str] = []
    names = [metapackage]
    while names:
        fields = APT.show(names.pop() + suffix)
        depends = re.findall(r"^(?:Pre-)?Depends: (.*)$", fields, re.MULTILINE)
        new = [name for name in re.findall(release, " ".join(depends)) if name not in found]
        found += new
        names += new
    if not found:
        raise CannotRunError(f"apt finds no kernel for {metapackage}{suffix}")
    return ["download", *(name + suffix for name in found)]
