# SPDX-License-Identifier: BSD-2-Clause
"""Tests the atomic replacement of a file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from pyxdp_gossip.linux.descriptors.atomic_file import write_atomically


def test_new_file_has_the_given_mode_less_the_umask(tmp_path: Path) -> None:
    public, secret = tmp_path / "public", tmp_path / "secret"
    secret.touch(0o644)
    umask = os.umask(0o027)
    try:
        write_atomically(public, "")
        write_atomically(secret, "", 0o600)
    finally:
        os.umask(umask)
    assert [path.stat().st_mode & 0o777 for path in (public, secret)] == [0o640, 0o600]


def test_symbolic_link_is_replaced_and_its_target_is_kept(tmp_path: Path) -> None:
    link, target = tmp_path / "link", tmp_path / "target"
    target.write_text("old")
    link.symlink_to(target)
    write_atomically(link, "new")
    assert (link.read_text(), target.read_text()) == ("new", "old")


def test_failure_names_the_file_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    (path := tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError) as caught:
        write_atomically(path, "text")
    assert caught.value.filename == str(path)
    assert list(tmp_path.iterdir()) == [path]
