# SPDX-License-Identifier: BSD-2-Clause
"""Checks built packages: `python -m tests.package_contents FOLDER`.

No file may name a folder of the build machine, no library may search an absolute path, and each
bundled library must have its licence. A Debian package must contain the dependencies for each
Python that it supports. `make test-slow` and `make release` check their packages.
"""

from __future__ import annotations

import gzip
import io
import itertools
import re
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from elftools.elf.elffile import ELFFile
from packaging.metadata import Metadata
from packaging.utils import canonicalize_name

from packages.deb import PYTHONS
from tools.paths import ROOT


def files_of(package: Path) -> dict[str, bytes]:
    """Returns the content of each file in a wheel, a Debian package or a tar archive."""
    if package.suffix == ".whl":
        with zipfile.ZipFile(package) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist()}
    unpack = ["dpkg-deb", "--fsys-tarfile", package]
    data = subprocess.check_output(unpack) if package.suffix == ".deb" else package.read_bytes()
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return {member.name: tar.extractfile(member).read() for member in tar if member.isfile()}


def build_folders() -> list[bytes]:
    """Returns the checkout, pip's temporary folders, and Python's folder unless it is Debian's."""
    folders = {f"{ROOT}/", f"{sys.base_prefix}/", f"{tempfile.gettempdir()}/pip-"}
    return [folder.encode() for folder in folders - {"/usr/", "/usr/local/"}]


def search_paths(library: bytes) -> Iterator[str]:
    for segment in ELFFile(io.BytesIO(library)).iter_segments("PT_DYNAMIC"):
        for tag in segment.iter_tags():
            yield from filter(None, getattr(tag, "runpath", getattr(tag, "rpath", "")).split(":"))


def missing_dependencies(files: dict[str, bytes]) -> Iterator[str]:
    """Finds what pip has left out, because it evaluates markers for the Python that runs it."""
    bundled = [
        Metadata.from_email(data, validate=False)
        for name, data in files.items()
        if name.endswith(".dist-info/METADATA")
    ]
    names = {canonicalize_name(metadata.name) for metadata in bundled}
    for metadata, python in itertools.product(bundled, PYTHONS):
        environment = {"python_version": python, "python_full_version": f"{python}.0"}
        for needed in metadata.requires_dist or ():
            applies = needed.marker is None or needed.marker.evaluate(environment)
            if applies and canonicalize_name(needed.name) not in names:
                yield f"{metadata.name} lacks {needed.name} on Python {python}"


def faults_of(package: Path) -> Iterator[str]:
    files, folders = files_of(package), build_folders()
    if package.suffix == ".deb":
        yield from missing_dependencies(files)
    for name, data in files.items():
        plain = gzip.decompress(data) if name.endswith(".gz") else data
        for folder in filter(plain.__contains__, folders):
            # A short name such as /src/ also occurs inside other paths.
            if re.search(rb"(?<![\w.-])" + re.escape(folder), plain):
                yield f"{name} names {folder.decode()}"
        if data.startswith(b"\x7fELF"):
            for path in search_paths(data):
                if not path.startswith("$ORIGIN"):
                    yield f"{name} searches {path}"
        bundled = re.search(r"pyxdp_gossip\.libs/(\w+)", name)
        if bundled and not any(file.endswith(f"licenses/{bundled[1]}/copyright") for file in files):
            yield f"{name} has no licence"


def main(folder: str) -> str | None:
    packages = [
        package for end in ("whl", "deb", "tar.gz") for package in Path(folder).glob(f"*.{end}")
    ]
    if not packages:
        return f"{folder} has no packages"
    return (
        "\n".join(
            f"{package.name}: {fault}" for package in packages for fault in faults_of(package)
        )
        or None
    )


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
