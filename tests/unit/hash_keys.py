# SPDX-License-Identifier: BSD-2-Clause
"""Gives session tables the same hash keys in every run.

A table's key decides which sessions share a bucket, and which share a slot in the BPF programs'
caches. With random keys, two sessions of any test would collide now and then. A test of collisions
searches for sessions that collide, or fills the table.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from types import SimpleNamespace

import pytest

from pyxdp_gossip._native import core


@contextmanager
def seeded_hash_keys(seed: str) -> Iterator[None]:
    """Draws the keys of new tables from a seed. As in production, no two tables share a key."""
    seeded = SimpleNamespace(**vars(os) | {"urandom": Random(seed).randbytes})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(core, "os", seeded)
        yield


@pytest.fixture(autouse=True)
def hash_keys(request: pytest.FixtureRequest) -> Iterator[None]:
    """Gives each test its own keys, so that the suite as a whole still tries many."""
    with seeded_hash_keys(request.node.name):
        yield
