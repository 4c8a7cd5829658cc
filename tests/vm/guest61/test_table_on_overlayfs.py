# SPDX-License-Identifier: BSD-2-Clause
"""Tests a table's file on a container's file system, which has no O_TMPFILE in Linux 6.1."""

import ctypes
import os

import pytest

import pyxdp_gossip as xg
from tests.numbered import fill, key


@pytest.fixture
def container(tmp_path):
    libc, layers = ctypes.CDLL(None), ("lowerdir", "upperdir", "workdir")
    assert libc.mount(b"tmpfs", bytes(tmp_path), b"tmpfs", 0, None) == 0
    for name in (*layers, "root"):
        (tmp_path / name).mkdir()
    options = ",".join(f"{name}={tmp_path / name}" for name in layers).encode()
    assert libc.mount(b"overlay", bytes(tmp_path / "root"), b"overlay", 0, options) == 0
    yield tmp_path / "root"
    libc.umount2(bytes(tmp_path), 2)  # MNT_DETACH


@pytest.mark.core
def test_file_is_created_enlarged_and_followed(container):
    with pytest.raises(OSError, match="not supported"):
        os.open(container, os.O_TMPFILE | os.O_RDWR)
    path = container / "table"
    fill(xg.SessionTable.open(path, sessions=100), [1]).close()
    with xg.SessionTable.open(path, read_only=True) as reader:
        fill(xg.SessionTable.open(path, sessions=5000, grow=True), [2]).close()
        assert set(reader) == {key(4, 1), key(4, 2)}
    assert os.listdir(container) == ["table"]
