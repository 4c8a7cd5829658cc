# SPDX-License-Identifier: BSD-2-Clause
"""Pins a verified XDP object with its maps, opens it again in any process, and clears its maps."""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Final

from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.kfuncs import Obstacle
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject

PROGRAMS: Final = ("xg_redirect", "xg_query", "xg_ingress", "xg_inject")
ARRAY, PERCPU_ARRAY, RINGBUF = 2, 6, 27  # BPF_MAP_TYPE_*
MMAPABLE: Final = 0x400  # BPF_F_MMAPABLE
DOT: Final = ":"  # A BPF file system allows no dot in a name, and `.rodata` has one.


@cache
def _library() -> ctypes.CDLL:
    """Returns libbpf, for the calls that the product's binding lacks."""
    return ctypes.CDLL("libbpf.so.1")


def may_list_programs() -> bool:
    """Returns whether this thread has CAP_SYS_ADMIN, without which `is_shared` cannot work."""
    return _library().bpf_prog_get_next_id(0, ctypes.byref(ctypes.c_uint32())) != -errno.EPERM


def _program_ids() -> Iterator[int]:
    number = ctypes.c_uint32()
    while not _library().bpf_prog_get_next_id(number.value, ctypes.byref(number)):
        yield number.value


def id_of(fd: int) -> int:
    """Returns the id of a map or a program, whose descriptions both begin with type and id."""
    info, length = (ctypes.c_uint32 * 2)(), ctypes.c_uint32(8)
    rc = _library().bpf_obj_get_info_by_fd(fd, info, ctypes.byref(length))
    assert rc == 0, os.strerror(-rc)
    return info[1]


def pin(loaded: BpfObject, folder: Path, more_maps: Mapping[str, BpfMap]) -> None:
    """Pins an object's programs and maps in a new folder, and closes the object."""
    with ExitStack() as stack:
        stack.callback(loaded.close)
        (folder / "maps").mkdir(parents=True)
        for name, bpf_map in {**loaded.maps, **more_maps}.items():
            bpf_map.pin(folder / "maps" / name.replace(".", DOT))
        for name in PROGRAMS:
            libbpf.pin_object(loaded.program_fd(name), folder / name)


class Copy:
    """A pinned object, with the attributes and methods of a `BpfObject`.

    Attributes:
        opened: Releases all that this object holds when it is closed.
    """

    def __init__(self, folder: Path, conntrack_obstacle: Obstacle | None) -> None:
        self.conntrack_obstacle = conntrack_obstacle
        self.opened = ExitStack()
        self._programs = {name: libbpf.open_pin(folder / name, name) for name in PROGRAMS}
        for fd in self._programs.values():
            self.opened.callback(os.close, fd)
        self.maps: dict[str, BpfMap] = {}
        for path in sorted((folder / "maps").iterdir()):
            bpf_map = self.opened.enter_context(libbpf.opened_map(path))
            bpf_map.name = path.name.replace(DOT, ".")
            self.maps[bpf_map.name] = bpf_map

    def program_fd(self, name: str) -> int:
        return self._programs[name]

    def close(self) -> None:
        self.opened.close()

    def is_shared(self) -> bool:
        """Returns whether another program, such as a killed agent's sockops, uses the maps."""
        maps = {id_of(bpf_map.fd) for bpf_map in self.maps.values()}
        own = set(map(id_of, self._programs.values()))
        return any(maps & libbpf.maps_of(other) for other in _program_ids() if other not in own)

    def clear(self) -> None:
        """Gives each map the contents of a new one."""
        for bpf_map in self.maps.values():
            _clear(bpf_map)


def _clear(bpf_map: BpfMap) -> None:
    kind, _, value_size, entries, flags = libbpf.map_shape(bpf_map.fd)
    if ".rodata" in bpf_map.name:  # It is frozen.
        return
    if kind == RINGBUF:
        with (
            mmap.mmap(bpf_map.fd, mmap.PAGESIZE) as consumer,
            mmap.mmap(bpf_map.fd, 8, prot=mmap.PROT_READ, offset=mmap.PAGESIZE) as producer,
        ):
            consumer[:8] = producer[:8]
    elif flags & MMAPABLE:
        with bpf_map.memory() as memory:
            ctypes.memset(ctypes.byref(ctypes.c_char.from_buffer(memory)), 0, len(memory))
    elif kind in (ARRAY, PERCPU_ARRAY):
        copies = libbpf.possible_cpus() if kind == PERCPU_ARRAY else 1
        keys, count = (ctypes.c_uint32 * entries)(), ctypes.c_uint32(entries)
        keys[:] = range(entries)
        zeros = bytes(entries * (value_size + 7 & ~7) * copies)
        rc = _library().bpf_map_update_batch(bpf_map.fd, keys, zeros, ctypes.byref(count), None)
        assert rc == 0, os.strerror(-rc)
    else:
        for key in list(bpf_map.each_key()):
            bpf_map.delete(key)
