# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the tests' pool lends only XDP objects that are unused, and equal to new ones."""

import os
import re
from contextlib import closing
from pathlib import Path

import pytest

from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests.kernel.bpf_clock import START_NS
from tests.kernel.dataplane_fixture import host_under_test
from tests.kernel.xdp.golden_check import ROWS
from tests.pool import lending
from tests.pool.copies import ARRAY, PERCPU_ARRAY, PROGRAMS, RINGBUF, Copy, id_of

pytestmark = pytest.mark.slow

PROG_ARRAY, XSKMAP = 3, 17  # BPF_MAP_TYPE_*
ARGUMENTS = {
    "max_entries": {"sessions4": 8, "sessions6": 8},
    "constants": {".rodata.lockdown": b"\0"},
}


@pytest.fixture(autouse=True)
def own_pool():
    with lending.new_pool():
        yield


@pytest.fixture
def pins(tmp_path):
    (folder := tmp_path / "pins").mkdir()
    return folder


def identity(loaded):
    return id_of(loaded.maps["config"].fd)


def value_len(bpf_map):
    is_per_cpu = libbpf.map_shape(bpf_map.fd).kind == PERCPU_ARRAY
    return (bpf_map.value_size + 7 & ~7) * libbpf.possible_cpus() if is_per_cpu else None


def readable(loaded):
    """Returns the maps that user space can read. The kernel empties an XSKMAP by itself."""
    kinds = {name: libbpf.map_shape(each.fd).kind for name, each in loaded.maps.items()}
    return {name: loaded.maps[name] for name in kinds if kinds[name] not in (RINGBUF, XSKMAP)}


def entries_of(bpf_map):
    if libbpf.map_shape(bpf_map.fd).kind == ARRAY:
        return bpf_map.first_values(bpf_map.max_entries)
    return {key: bpf_map.lookup(key, value_len(bpf_map)) for key in bpf_map.each_key()}


def state_of(loaded):
    """Returns the programs' hashes, the maps' shapes, and all their entries."""
    infos = (Path(f"/proc/self/fdinfo/{loaded.program_fd(name)}").read_text() for name in PROGRAMS)
    return (
        [re.search(r"prog_tag:.*", info)[0] for info in infos],
        {name: libbpf.map_shape(each.fd) for name, each in loaded.maps.items()},
        {name: entries_of(each) for name, each in readable(loaded).items()},
    )


def fill(loaded):
    """Writes up to 200 entries across each map that can be written, and returns their names."""
    maps = {name: each for name, each in readable(loaded).items() if ".rodata" not in name}
    for each in maps.values():
        kind = libbpf.map_shape(each.fd).kind
        value = b"\xff" * (value_len(each) or each.value_size)
        if kind == PROG_ARRAY:
            value = loaded.program_fd("xg_redirect").to_bytes(4, "little")
        for number in range(each.max_entries - 1, -1, -1 - each.max_entries // 200):
            each.update(number.to_bytes(each.key_size, "little"), value)
    return maps.keys()


def test_lent_copy_equals_a_new_object_whatever_its_last_borrower_wrote(pins, tmp_path):
    with closing(BpfObject("redirect", **ARGUMENTS)) as loaded:
        new, obstacle = state_of(loaded), loaded.conntrack_obstacle
        assert len(list(loaded._programs())) == len(PROGRAMS)
    with closing(lending.borrow(pins, ARGUMENTS)) as first:
        filled, used, number = fill(first), state_of(first), identity(first)
    assert [name for name in filled if used[2][name] == new[2][name]] == []
    pins.rmdir()
    with closing(lending.borrow(tmp_path, ARGUMENTS)) as second:
        assert (identity(second), second.conntrack_obstacle) == (number, obstacle)
        is_equal = state_of(second) == new  # A listing of the differences would take minutes.
        assert is_equal


def test_folders_first_data_path_is_not_lent_and_later_ones_start_afresh(pair):
    with host_under_test(pair[0]) as host:
        assert isinstance(host.plane.maps.redirect, BpfObject)
    numbers, frames = set(), [row.frame for row in ROWS if 60 < len(row.frame) < 1000]
    for _ in range(4):
        with host_under_test(pair[0], is_frozen=True) as host:
            assert isinstance(host.plane.maps.redirect, Copy)
            numbers.add(identity(host.plane.maps.redirect))
            assert (host.packet_events(), host.clock.now_ns) == ([], START_NS)
            assert not any(host.plane.reports.totals().values())
            host.run_unchecked(frames)
            assert host.plane.packet_events.read(1)
            host.clock.advance(3600)
    assert len(numbers) < 4


@pytest.mark.parametrize("holder", ["borrower", "pins", "program"])
def test_copy_is_not_lent_while_something_can_reach_its_maps(pins, tmp_path, holder):
    with (
        closing(lending.borrow(pins, ARGUMENTS)) as first,
        closing(BpfObject("sessions", shared=first.maps if holder == "program" else {})),
    ):
        number = identity(first)
        if holder != "borrower":
            first.close()
        if holder != "pins":
            pins.rmdir()
        with closing(lending.borrow(tmp_path, ARGUMENTS)) as second:
            assert identity(second) != number


def test_copy_is_lent_only_for_the_same_arguments(pins, tmp_path):
    lending.borrow(pins, ARGUMENTS).close()
    pins.rmdir()
    other = ARGUMENTS | {"constants": {".rodata.lockdown": b"\1"}}
    with closing(lending.borrow(tmp_path, other)) as copy:
        assert copy.maps[".rodata.lockdown"].lookup(bytes(4)) == b"\1"


def test_pool_leaves_no_pin_and_no_file():
    with lending.new_pool():
        slots = Path(os.environ[lending.VARIABLE])
        lending.borrow(slots, ARGUMENTS).close()
        assert any((pinned := Path("/sys/fs/bpf", slots.name)).iterdir())
    assert (slots.exists(), pinned.exists()) == (False, False)
