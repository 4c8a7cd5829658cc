# SPDX-License-Identifier: BSD-2-Clause
"""Lends verified copies of the XDP object to the tests' data paths, in any process of a run.

The verifier takes a second for this object, which would be most of many tests' time. A program is
bound to its maps, so a copy is lent together with them, and they are cleared first. A load that
adopts or shares maps goes to the verifier as usual, and so does the first load of each test folder.

A copy is lent again only if nothing can reach its maps any more:

* Its last borrower has closed it or has exited, which releases the lock on its slot.
* That borrower's pin folder is gone, so no successor can adopt the maps or copy from them.
* No other program uses the maps.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, Final
from unittest import mock

from pyxdp_gossip.agent.dataplane.adoption import adoption
from pyxdp_gossip.agent.dataplane.maps import host_maps
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.linux.bpf import kfuncs, libbpf, mounts
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject
from tests.pool import copies
from tests.pool.copies import Copy

VARIABLE: Final = "XG_POOL"
"""The environment variable with the folder of the slots' files. Without it, nothing is lent."""
PREFIX: Final = "xg-pool-"
SLOTS: Final = 24  # Four workers have a POP each. A copy takes 60 to 150 MiB.
CLOCK: Final = "frozen_clock"

_borrower: ContextVar[Path | None] = ContextVar("borrower", default=None)
_clocks: list[tuple[BpfMap, Path]] = []


@contextmanager
def new_pool() -> Iterator[None]:
    """Gives this process and its children an empty pool, and frees its copies afterwards."""
    for stale in mounts.BPFFS.glob(f"{PREFIX}*"):  # A killed run has left these.
        if not Path("/proc", stale.name.removeprefix(PREFIX).partition("-")[0]).exists():
            shutil.rmtree(stale, ignore_errors=True)
    with (
        TemporaryDirectory(prefix=f"{PREFIX}{os.getpid()}-") as slots,
        mock.patch.dict(os.environ, {VARIABLE: slots}),
    ):
        pins = mounts.ensure_bpffs(mounts.BPFFS / Path(slots).name)
        try:
            for number in range(SLOTS):
                Path(slots, f"slot{number}").touch()
            yield
        finally:
            shutil.rmtree(pins, ignore_errors=True)


def install() -> None:
    """Makes the data paths of this process borrow their XDP objects."""

    def open_maps(settings: DataplaneSettings, *pinned: Mapping[str, BpfMap]) -> host_maps.HostMaps:
        token = _borrower.set(settings.pins)
        try:
            return host_maps.HostMaps(settings, *pinned)
        finally:
            _borrower.reset(token)

    def load(name: str, **arguments: Any) -> BpfObject | Copy:
        pins = _borrower.get()
        is_plain = name == "redirect" and not (arguments["adopted"] or arguments["shared"])
        copy = pins and is_plain and _may_borrow() and borrow(pins, arguments)
        return copy or BpfObject(name, **arguments)

    adoption.HostMaps, host_maps.BpfObject = open_maps, load


@contextmanager
def with_clock(clock: BpfMap, originals: Path) -> Iterator[None]:
    """Declares that the loader's objects are those in `originals`, patched to read this clock.

    A lent copy has a clock of its own, which replaces this one under the same descriptor.
    """
    _clocks.append((clock, originals))
    try:
        yield
    finally:
        _clocks.pop()


def _may_borrow() -> bool:
    """Returns whether this process can use a pool, and its test folder has had a load without."""
    slots = Path(os.environ.get(VARIABLE, "/"))
    if not (slots.name and copies.may_list_programs() and (mounts.BPFFS / slots.name).is_dir()):
        return False
    test_file = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]
    try:
        (slots / f"folder-{os.path.dirname(test_file).replace('/', '-')}").touch(exist_ok=False)
    except FileExistsError:
        return True
    return False


def borrow(pins: Path, arguments: Mapping[str, Any]) -> Copy | None:
    """Returns an unused copy, or a new one in the least recently used slot, or None.

    A slot's file has the key of its copy, and the inode and the path of the last borrower's folder.

    Args:
        pins: The borrower's pin folder.
        arguments: Those of `BpfObject`.
    """
    slots, obstacle = Path(os.environ[VARIABLE]), kfuncs.link()
    clock, originals = _clocks[-1] if _clocks else (None, libbpf.OBJECT_DIR)
    inputs = arguments, obstacle, libbpf.possible_cpus(), libbpf.may_read_kernel(), bool(clock)
    code = (originals / "redirect.bpf.o").read_bytes()
    key = hashlib.sha256(repr(inputs).encode() + code).hexdigest()
    oldest_first = sorted(slots.glob("slot*"), key=lambda slot: slot.stat().st_mtime_ns)
    for may_replace in (False, True):
        for slot in oldest_first:
            folder = mounts.BPFFS / slots.name / slot.name
            with ExitStack() as unused, suppress(BlockingIOError):
                record = unused.enter_context(slot.open("r+"))
                fcntl.flock(record, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if may_replace:
                    _write(record, "")
                    shutil.rmtree(folder, ignore_errors=True)
                    more_maps = {CLOCK: clock} if clock else {}
                    copies.pin(BpfObject("redirect", **arguments), folder, more_maps)
                elif not _is_returned(record.read(), key):
                    continue
                copy = Copy(folder, obstacle)
                if not may_replace:
                    if copy.is_shared():
                        copy.close()
                        continue
                    copy.clear()
                if clock:
                    os.dup2(copy.maps.pop(CLOCK).fd, clock.fd, inheritable=False)
                _write(record, f"{key} {pins.stat().st_ino} {pins}")
                copy.opened.push(unused.pop_all())
                return copy
    return None


def _write(record: IO[str], text: str) -> None:
    record.seek(0)
    record.truncate()
    record.write(text)
    record.flush()


def _is_returned(record: str, key: str) -> bool:
    """Returns whether a slot has a copy for this key, whose last borrower's folder is gone."""
    if not record.startswith(key):
        return False
    _, inode, pins = record.split(" ", 2)
    try:
        return os.stat(pins).st_ino != int(inode)
    except FileNotFoundError:
        return True
