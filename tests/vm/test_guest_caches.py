# SPDX-License-Identifier: BSD-2-Clause
"""Tests the builds of the guests' files: in parallel, after a failure, and below a space."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

from tests.vm import image, xdp_tools
from tests.vm.cpio import Archive
from tools import debian_packages
from tools.needs import CannotRunError

# Like the Makefiles of xdp-tools, this one reads the environment and quotes no path.
MAKEFILE: Final = """
SBINDIR ?= $(PREFIX)/sbin
libxdp_install install:
\tinstall -D Makefile $(DESTDIR)$(SBINDIR)/$(NAME)
"""
TOOLS: Final = {"libxdp": ".", "xdp-filter": "xdp-filter", "xdpdump": "xdp-dump"}


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns a small source tree that replaces the download."""
    source = tmp_path / "source"
    (source / "lib").mkdir(parents=True)
    (source / "configure").write_text(f"echo built >> '{tmp_path}/builds'")
    for name, folder in TOOLS.items():
        (source / folder).mkdir(exist_ok=True)
        variables = f"NAME = {name}\nLIB_DIR = {os.path.relpath('lib', folder)}"
        (source / folder / "Makefile").write_text(variables + MAKEFILE)
    monkeypatch.setattr(xdp_tools, "TREE", tmp_path / "my projects" / "tools")
    monkeypatch.setattr(
        debian_packages, "fetch_source", lambda _: shutil.make_archive(str(source), "tar", source)
    )
    return source


def test_xdp_tools_are_built_once_for_parallel_callers(source: Path) -> None:
    with ThreadPoolExecutor(3) as pool:
        for files in pool.map(lambda _: xdp_tools.files(), range(3)):
            assert {path.name for path in files} >= set(TOOLS)
    assert source.with_name("builds").read_text() == "built\n"


@pytest.mark.usefixtures("source")
def test_xdp_tools_ignore_the_callers_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MAKEFLAGS", "-- NAME=other")
    monkeypatch.setenv("SBINDIR", "/other")
    assert {path.name for path in xdp_tools.files()} >= set(TOOLS)


def test_xdp_tools_quote_the_compiler_and_cache_no_failure(source: Path) -> None:
    broken = source / "xdp-dump" / "GNUmakefile"
    broken.write_text("install:\n\t@cc -E -include absent.h -xc /dev/null\n")
    with pytest.raises(CannotRunError, match=r"fatal error.*absent\.h"):
        xdp_tools.files()
    broken.unlink()
    assert {path.name for path in xdp_tools.files()} >= set(TOOLS)


def test_image_is_built_once_and_kept_while_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image, "IMAGES", tmp_path)
    filled = []

    def fill(archive: Archive) -> None:
        filled.append(archive)
        time.sleep(0.02)  # The other callers arrive meanwhile.

    with ThreadPoolExecutor(3) as pool:
        [used] = set(pool.map(lambda _: image._cached("system", [], fill), range(3)))
    assert len(filled) == 1
    others = [tmp_path / f"system-{number}.cpio" for number in range(image.KEPT_IMAGES)]
    for written_at, path in enumerate([used, *others]):
        path.touch()
        os.utime(path, (written_at, written_at))
    image._cached("system", [], fill)
    image._cached("system", [Path(__file__)], fill)
    assert (used.exists(), others[0].exists()) == (True, False)


def test_image_finds_a_library_whose_path_has_a_space(tmp_path: Path) -> None:
    library, user = tmp_path / "my library.so", tmp_path / "user.so"
    link = ["cc", "-shared", "-Wl,--no-as-needed", "-lc", "-o"]
    subprocess.run([*link, library], check=True)
    subprocess.run([*link, user, library], check=True)
    assert library in image._libraries([user])
