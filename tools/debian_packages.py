# SPDX-License-Identifier: BSD-2-Clause
"""Downloads the guest's kernels and QEMU as Debian packages, verified by apt, into a cache folder.

apt uses a copy of this machine's Debian sources, to which the kernels' suites are added with a low
pin priority. It keeps its lists and packages in the cache, so the machine's own apt state and
packages are unchanged. Nothing is installed: QEMU and each kernel are unpacked into separate
folders, and later runs use those folders without calling apt.
"""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tools.paths import ROOT

CACHE: Final = ROOT / "build" / "vm"
# The Debian suite of the recent kernel. virtio-net supports AF_XDP zero-copy since Linux 6.13.
SUITE: Final = "trixie-backports"
OLDEST: Final = "bookworm"  # Debian 12 has Linux 6.1, the oldest supported kernel.
# The key in KERNELS of SUITE's generic kernel. Unlike the cloud kernel, it has the drivers for real
# NICs.
NICS: Final = "nics"
SUITES: Final = (SUITE, OLDEST)
# The suite that supplies QEMU on Debian 12, whose own QEMU has no igb model.
BACKPORTS: Final = f"{OLDEST}-backports"
NEWER: Final = "forky"  # Debian 14 supplies the xdp-tools source, and a proxy built with recent Go.
SERVERS: Final = "trixie"  # Debian 13 is the first release whose nginx and HAProxy support HTTP/3.
CLOUD: Final = "linux-image-cloud-amd64"
KERNELS: Final = {
    SUITE: (SUITE, CLOUD),
    OLDEST: (OLDEST, CLOUD),
    NICS: (SUITE, "linux-image-amd64"),
}
"""Maps each kernel to its Debian suite and package."""
QEMU: Final = "qemu-system-x86"
EMULATORS: Final = {
    "amd64": ("emulator", QEMU, "qemu-system-x86_64"),
    "arm64": ("emulator-arm64", "qemu-system-arm", "qemu-system-aarch64"),
}
"""Maps each architecture to the folder, the package and the program of its QEMU."""
PIN: Final = "Package: *\nPin: release n={}\nPin-Priority: 50\n\n"
FETCH_S: Final = 900


class CannotRunError(Exception):
    """This machine cannot run a guest. The message gives the reason in one line."""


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
        folders = sorted({str(one.parent) for one in self.tree.glob("**/x86_64-linux-gnu/*.so.*")})
        return os.pathsep.join(folders)

    @property
    def firmware(self) -> list[str]:
        """The folders that QEMU searches for the guest's firmware files."""
        places = [self.tree / "usr/share", Path("/usr/share")]
        found = [place / name for place in places for name in ("qemu", "seabios")]
        return [str(one) for one in found if one.is_dir()]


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


def parts(kernel: str = SUITE) -> Parts:
    """Returns QEMU and one of KERNELS, and downloads them if they are not cached.

    Raises:
        CannotRunError: this machine is unsupported, or the packages are unavailable.
    """
    found, stamp = emulator(), CACHE / f"{kernel}.json"
    if not stamp.exists():
        _prepare()
        _fetch(stamp, "download", *_kernel_packages(*KERNELS[kernel]))
    stamps = stamp, found.tree.with_suffix(".json")
    versions = {name: one for path in stamps for name, one in json.loads(path.read_text()).items()}
    return Parts(found.tree, found.program, stamp.with_suffix(""), versions)


def emulator(architecture: str = "amd64") -> Emulator:
    """Returns the QEMU for guests of one of EMULATORS, and downloads it if it is not cached.

    Raises:
        CannotRunError: this machine is unsupported, or the packages are unavailable.
    """
    folder, package, program = EMULATORS[architecture]
    stamp = CACHE / f"{folder}.json"
    if not stamp.exists():
        _prepare()
        _fetch(stamp, "install", "--download-only", "--no-install-recommends", *_from(), package)
    return Emulator(stamp.with_suffix(""), program)


def _codename() -> str:
    return platform.freedesktop_os_release().get("VERSION_CODENAME", "")


def _from() -> list[str]:
    """Returns the apt arguments that select the suite for QEMU."""
    return ["-t", BACKPORTS] if _codename() == OLDEST else []


def _other_suites(codename: str) -> list[str]:
    """Returns the required suites that this machine's own apt sources lack."""
    backports = [BACKPORTS] if codename == OLDEST else []
    return [suite for suite in (*SUITES, *backports, SERVERS) if suite != codename]


def _prepare() -> None:
    """Downloads the package lists of this machine's suite and of the kernels' suites."""
    if platform.machine() != "x86_64":
        raise CannotRunError(f"the guest is x86_64, and this machine is {platform.machine()}")
    if shutil.which("apt-get") is None:
        raise CannotRunError("kernel and QEMU are fetched as Debian packages: there is no apt-get")
    for name in ("archives/partial", "lists/partial", "sources"):
        (CACHE / name).mkdir(parents=True, exist_ok=True)
    _write_sources(CACHE / "sources")
    _apt("update")


def _fetch(stamp: Path, *words: str) -> None:
    """Runs apt-get with `words`, unpacks the downloads beside `stamp`, and records the versions."""
    tree, archives = stamp.with_suffix(""), CACHE / "archives"
    for folder in (tree, archives):
        shutil.rmtree(folder, ignore_errors=True)
    for folder in (tree, archives / "partial"):
        folder.mkdir(parents=True)
    _apt(*words)
    versions = {}
    for package in sorted(archives.glob("*.deb")):
        run("dpkg-deb", "-x", str(package), str(tree))
        name, version = run("dpkg-deb", "-W", str(package)).split()
        versions[name] = version
    if QEMU in words and QEMU not in versions:
        versions[QEMU] = run("dpkg-query", "-W", "-f", "${Version}", QEMU)
    kept = {name: versions[name] for name in versions if name == QEMU or name.startswith("linux-")}
    stamp.write_text(json.dumps(kept))


def fetch_source(package: str) -> Path:
    """Downloads a package's upstream tarball from the suite NEWER, verified by apt.

    Raises:
        CannotRunError: this machine is unsupported, or the package does not exist.
    """
    _prepare()
    archives = CACHE / "archives"
    shutil.rmtree(archives)
    (archives / "partial").mkdir(parents=True)
    _apt("source", "--download-only", f"{package}/{NEWER}")
    return _only(archives, f"{package}_*.orig.tar.*[!c]")  # The pattern skips the .asc signature.


def fetch_program(package: str) -> Path:
    """Returns the folder of an unpacked package of the suite NEWER, downloading it if necessary.

    Raises:
        CannotRunError: this machine is unsupported, or the package does not exist.
    """
    stamp = CACHE / f"{package}.json"
    if not stamp.exists():
        _prepare()
        _fetch(stamp, "download", f"{package}/{NEWER}")
    return stamp.with_suffix("")


def fetch_tree(*programs: str) -> Path:
    """Returns a folder with unpacked packages of the suite SERVERS, downloading them if necessary.

    The folder also contains all their dependencies, including that suite's C library.

    Raises:
        CannotRunError: this machine is unsupported, or a package does not exist.
    """
    stamp = CACHE / f"{'-'.join(programs)}.json"
    if not stamp.exists():
        _prepare()
        nothing = CACHE / "installed"
        nothing.touch()
        status = f"Dir::State::status={nothing}"
        words = ("install", "--download-only", "--no-install-recommends", "-t", SERVERS)
        _fetch(stamp, "-o", status, *words, *programs)
    return stamp.with_suffix("")


def _kernel_packages(suite: str, kernel: str) -> list[str]:
    """Returns the packages of the suite's newest kernel: one to three, depending on its version."""
    release = r"linux-(?:image|binary|modules)-\d[\w.+~-]*"
    found: list[str] = []
    names = [f"{kernel}/{suite}"]
    while names:
        depends = re.findall(r"^(?:Pre-)?Depends: (.*)$", _show(names.pop()), re.MULTILINE)
        new = [name for name in re.findall(release, " ".join(depends)) if name not in found]
        found += new
        names += [f"{name}/{suite}" for name in new]
    if not found:
        raise CannotRunError(f"the suite {suite} has no {kernel}")
    return [f"{name}/{suite}" for name in found]


def _show(package: str) -> str:
    return run("apt-cache", *_options(), "show", package)


def _write_sources(folder: Path) -> None:
    """Copies this machine's Debian sources, and adds SUITES from the mirror of its main suite."""
    codename = _codename()
    etc = Path("/etc/apt")
    stanzas, lines = [], []
    for path in sorted([etc / "sources.list", *(etc / "sources.list.d").glob("*")]):
        if path.suffix == ".sources":
            stanzas += _stanzas(path.read_text(), codename)
        elif path.suffix == ".list" and path.exists():
            lines += _lines(path.read_text(), codename)
    if not any(SUITE in one for one in (*stanzas, *lines)):
        raise CannotRunError(f"no source in {etc} has the suite {codename or 'of a Debian'}")
    (folder / "guest.sources").write_text("\n\n".join(stanzas) + "\n")
    (folder / "guest.list").write_text("\n".join(lines) + "\n")
    others = [suite for suite in (*_other_suites(codename), NEWER) if suite != codename]
    (CACHE / "preferences").write_text("".join(PIN.format(suite) for suite in others))


def _stanzas(text: str, codename: str) -> list[str]:
    found = []
    for stanza in re.split(r"\n\s*\n", text):
        suites = re.search(r"^Suites:\s*(.+)$", stanza, re.MULTILINE | re.IGNORECASE)
        names = suites[1].split() if suites else []
        if not codename or not any(name.startswith(codename) for name in names):
            continue
        plain = re.sub(r"^(Trusted|#).*\n?", "", stanza, flags=re.MULTILINE | re.IGNORECASE)
        found.append(plain.strip())
        if codename in names:
            others = " ".join(_other_suites(codename))
            found.append(_changed(plain, Suites=others))
            found.append(_changed(plain, Suites=NEWER, Types="deb deb-src"))
    return found


def _changed(stanza: str, **fields: str) -> str:
    for name, value in fields.items():
        stanza = re.sub(rf"(?im)^{name}:.*$", f"{name}: {value}", stanza)
    return stanza.strip()


def _lines(text: str, codename: str) -> list[str]:
    found = []
    for line in text.splitlines():
        words = re.match(r"deb\s+(\[.*?\]\s+)?(\S+)\s+(\S+)\s+(.+)", line)
        if words is None or not codename or not words[3].startswith(codename):
            continue
        options = re.sub(r"\btrusted=\S+?(?=[\s\]])", "", words[1] or "")
        found.append(f"deb {options}{words[2]} {words[3]} {words[4]}")
        if words[3] == codename:
            others = _other_suites(codename)
            found += [f"deb {options}{words[2]} {suite} main" for suite in others]
            found += [f"{kind} {options}{words[2]} {NEWER} main" for kind in ("deb", "deb-src")]
    return found


def _options() -> list[str]:
    places = {
        "Dir::Etc::sourcelist": "/dev/null",
        "Dir::Etc::sourceparts": CACHE / "sources",
        "Dir::Etc::preferences": CACHE / "preferences",
        "Dir::State::lists": CACHE / "lists",
        "Dir::Cache": CACHE,
        "Dir::Cache::archives": CACHE / "archives",
        "APT::Sandbox::User": "root",
        "APT::Get::AllowUnauthenticated": "false",
        "Acquire::AllowInsecureRepositories": "false",
    }
    return [word for name, value in places.items() for word in ("-o", f"{name}={value}")]


def _apt(*words: str) -> None:
    run("apt-get", "-q", "-y", *_options(), *words)


def run(*words: str) -> str:
    """Runs a command, and returns its output.

    Raises:
        CannotRunError: the command failed. The message quotes its first error.
    """
    try:
        done = subprocess.run(
            words, cwd=CACHE / "archives", capture_output=True, text=True, check=False,
            timeout=FETCH_S, env={**os.environ, "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"},
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotRunError(f"{words[0]} {words[-1]}: {error}") from None
    errors = re.findall(r"^(?:E|W): (.*)$", done.stderr, re.MULTILINE)
    failed_update = words[-1] == "update" and errors  # apt continues after a partial update.
    if done.returncode != 0 or failed_update:
        reason = errors[0] if errors else done.stderr.strip().splitlines()[-1:] or "failed"
        raise CannotRunError(f"{words[0]} {words[-1]}: {reason}")
    return done.stdout
