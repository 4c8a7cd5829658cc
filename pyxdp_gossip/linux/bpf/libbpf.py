# SPDX-License-Identifier: BSD-2-Clause
"""Loads BPF objects and accesses their maps through libbpf, never for per-packet work."""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, Self, TypeVar

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import kfuncs
from pyxdp_gossip.linux.bpf.failures import checked, load_error, system_error
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib

OBJECT_DIR: Final = Path(__file__).parent
LRU_HASH: Final = 9  # BPF_MAP_TYPE_LRU_HASH
# The BPF_MAP_TYPE_* numbers of the per-CPU maps: hash, array, LRU hash and cgroup storage.
PER_CPU_KINDS: Final = (5, 6, 10, 21)
LRU_BATCH: Final = 128
# The size of the buffer for the output frame of a test run. The kernel allocates one page for a
# test frame without fragments.
TEST_RUN_BYTES: Final = 4096

# This section holds the flag that lets the programs read kernel memory (lockdown.h).
LOCKDOWN_SECTION: Final = ".rodata.lockdown"
# The ELF section of the programs that have placeholders for kfuncs (XG_XDP_WITH_KFUNCS).
KFUNC_SECTION: Final = b"xdp/kfuncs"
MAPS_MAX: Final = 64  # The kernel's limit on the number of maps that one program uses.
XDP_ACTIONS: Final = ("aborted", "drop", "pass", "tx", "redirect")


class AdoptionError(Exception):
    """The maps that a previous agent pinned cannot be reused. The message gives the reason."""


class MapShape(NamedTuple):
    """A map's attributes in the kernel. Two maps with the same shape are interchangeable."""

    kind: int
    key_size: int
    value_size: int
    max_entries: int
    flags: int

    def resized(self, max_entries: int) -> MapShape:
        """Returns the shape of a map with the same keys and values, but another capacity."""
        return self._replace(max_entries=max_entries)


def open_pin(pin: Path, what: str) -> int:
    """Opens a pinned object and returns its descriptor, which the caller must close.

    Args:
        what: The prefix of the HostError that is raised if the pin cannot be opened.
    """
    fd: int = lib.bpf_obj_get(os.fsencode(pin))
    if fd < 0:
        raise HostError(f"{what}: {os.strerror(ffi.errno)}")
    return fd


def pin_object(fd: int, path: Path) -> None:
    """Pins a map or a program at `path`. Replaces an old pin."""
    path.unlink(missing_ok=True)
    lib.xg_clear_message()
    checked(f"cannot pin {path}", lib.bpf_obj_pin(fd, os.fsencode(path)))


class BpfMap:
    """A map of a loaded BPF object, or a pinned map.

    Args:
        name: The map's name, for error messages.
        fd: The map's file descriptor. This object does not close it.
        max_entries: The map's capacity.
        value_size: The size of a value in bytes.
        key_size: The size of a key in bytes.
    """

    def __init__(
        self, name: str, fd: int, max_entries: int, value_size: int, key_size: int = 4
    ) -> None:
        self.name = name
        self.fd = fd
        self.max_entries = max_entries
        self.value_size = value_size
        self.key_size = key_size

    @classmethod
    def pinned(cls, pin: Path) -> BpfMap:
        """Opens a map that another process pinned. The caller must close its descriptor.

        Args:
            pin: The map's path in a BPF file system.

        Raises:
            AdoptionError: The pin does not exist, or it does not refer to a map.
        """
        fd = lib.bpf_obj_get(os.fsencode(pin))
        if fd < 0:
            raise AdoptionError(f"cannot open the pinned map {pin.name}: {os.strerror(ffi.errno)}")
        shape = map_shape(fd)
        return cls(pin.name, fd, shape.max_entries, shape.value_size, shape.key_size)

    def pin(self, path: Path) -> None:
        """Pins the map at `path`, so that the map outlives this process. Replaces an old pin."""
        pin_object(self.fd, path)

    def each_key(self) -> Iterator[bytes]:
        """Yields the keys of a hash map. Keys that are added or removed meanwhile may be missed."""
        key = ffi.NULL
        following = ffi.new("char[]", max(self.key_size, self._written_max))
        for _ in range(self.max_entries):
            if lib.bpf_map_get_next_key(self.fd, key, following) < 0:
                return
            found = bytes(ffi.buffer(following, self.key_size))
            yield found
            key = ffi.from_buffer(found)

    def update(self, key: bytes, value: bytes) -> None:
        """Sets the `value` of a `key`. Raises HostError if the map is full or no longer exists."""
        rc = lib.bpf_map_update_elem(self.fd, ffi.from_buffer(key), ffi.from_buffer(value), 0)
        checked(f"cannot update map {self.name}", rc)

    def delete(self, key: bytes) -> bool:
        """Removes a `key`, and returns whether it was present."""
        rc: int = lib.bpf_map_delete_elem(self.fd, ffi.from_buffer(key))
        if rc < 0 and -rc != errno.ENOENT:
            raise system_error(f"cannot delete from map {self.name}", -rc)
        return rc == 0

    def lookup(self, key: bytes, value_len: int | None = None) -> bytes | None:
        """Returns the value of a `key`, or None if the key is absent.

        For a per-CPU map, `value_len` must be the size in bytes of all CPUs' values together.
        """
        value_len = value_len or self.value_size
        value = ffi.new("char[]", max(value_len, self._written_max))
        rc: int = lib.bpf_map_lookup_elem(self.fd, ffi.from_buffer(key), value)
        if rc == -errno.ENOENT:
            return None
        checked(f"cannot read map {self.name}", rc)
        return bytes(ffi.buffer(value, value_len))

    def copy_from(self, source: BpfMap, keys: Iterable[bytes]) -> None:
        """Copies the entries that `source`, a map of the same kind, has for these `keys`."""
        for key in keys:
            if (value := source.lookup(key)) is not None:
                self.update(key, value)

    def first_values(self, count: int) -> bytes:
        """Reads the first `count` values of an array that is not per CPU, with one system call.

        The values follow each other without padding (generic_map_lookup_batch() in
        kernel/bpf/syscall.c).
        """
        keys, values = ffi.new("uint32_t[]", count), ffi.new("char[]", count * self._written_max)
        last_key, wanted = ffi.new("uint32_t *"), ffi.new("uint32_t *", count)
        rc = lib.bpf_map_lookup_batch(self.fd, ffi.NULL, last_key, keys, values, wanted, ffi.NULL)
        checked(f"cannot read map {self.name}", rc)
        return bytes(ffi.buffer(values, count * self.value_size))

    @cached_property
    def _written_max(self) -> int:
        """The most bytes that the kernel writes when it returns one key or value of this map.

        The size is queried from the kernel, because the sizes that a caller passes may be too
        small.
        """
        shape = map_shape(self.fd)
        copies = possible_cpus() if shape.kind in PER_CPU_KINDS else 1
        return max(shape.key_size, (shape.value_size + 7 & ~7) * copies)

    def memory(self) -> mmap.mmap:
        """Returns a writable memory mapping of an array that was created with BPF_F_MMAPABLE."""
        stride = (self.value_size + 7) & ~7
        length = -(-stride * self.max_entries // mmap.PAGESIZE) * mmap.PAGESIZE
        try:
            return mmap.mmap(self.fd, length, mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE)
        except OSError as error:
            raise system_error(f"cannot mmap {self.name}", error.errno or errno.EINVAL) from None

    def contents(self) -> bytearray:
        """Returns a private copy of `memory()`."""
        with self.memory() as memory:
            return bytearray(memory)


def object_info(fd: int, struct: str, what: str, **inputs: int) -> Any:
    """Returns the kernel's description of a BPF object. `what` names the query in an error."""
    info = ffi.new(f"struct {struct} *", inputs)
    length = ffi.new("uint32_t *", ffi.sizeof(info[0]))
    checked(f"cannot {what}", lib.bpf_obj_get_info_by_fd(fd, info, length))
    return info


def default_options(struct: str) -> Any:
    """Returns one of libbpf's option structs with its defaults, as LIBBPF_OPTS() does."""
    return ffi.new(f"struct {struct} *", {"sz": ffi.sizeof(f"struct {struct}")})


def map_shape(fd: int) -> MapShape:
    """Returns a map's shape. If `fd` is not a map, the result differs from every map's shape."""
    info = object_info(fd, "bpf_map_info", "query a pinned map")
    return MapShape(info.type, info.key_size, info.value_size, info.max_entries, info.map_flags)


@dataclass(frozen=True, slots=True)
class ProgramRun:
    """The result of BPF_PROG_TEST_RUN: the XDP action, the output frame and the time per run."""

    action: str
    frame: bytes
    duration_ns: int


def run_program(program_fd: int, frame: bytes, *, ifindex: int = 0, repeat: int = 1) -> ProgramRun:
    """Runs an XDP program on one frame in the calling thread's network namespace.

    Args:
        program_fd: The descriptor of a loaded XDP program.
        frame: At least 14 bytes, starting with the Ethernet header.
        ifindex: The interface on which the frame appears to arrive. 0 selects the loopback.
        repeat: The number of runs. The frame is not restored between runs.

    Raises:
        HostError: The kernel rejected the test run.

    Source: Documentation/bpf/bpf_prog_run.rst of the kernel.
    """
    # The struct does not keep the buffers alive, so each of them has a variable.
    given, output = ffi.from_buffer(frame), ffi.new("char[]", TEST_RUN_BYTES)
    run = default_options("bpf_test_run_opts")
    run.data_in, run.data_size_in = given, len(frame)
    run.data_out, run.data_size_out = output, TEST_RUN_BYTES
    run.repeat = repeat
    if ifindex:
        context = ffi.new("struct xdp_md *", {"data_end": len(frame), "ingress_ifindex": ifindex})
        run.ctx_in, run.ctx_size_in = context, ffi.sizeof("struct xdp_md")
    checked("BPF_PROG_TEST_RUN", lib.bpf_prog_test_run_opts(program_fd, run))
    code = run.retval
    name = XDP_ACTIONS[code] if code < len(XDP_ACTIONS) else str(code)
    return ProgramRun(name, bytes(ffi.buffer(output, run.data_size_out)), run.duration)


def may_read_kernel() -> bool:
    """Returns whether programs may read kernel memory, which lockdown=confidentiality forbids."""
    return int(lib.xg_probe_kernel_read()) != -errno.EINVAL


def lru_size(entries: int, cpus: int) -> int:
    """Returns the `max_entries` that an LRU map needs to hold `entries` without an eviction.

    Each CPU reserves free entries in batches, and the map starts to evict while other CPUs still
    hold unused entries. The result therefore includes one extra batch for each CPU, unless these
    batches amount to at most 1 % of `entries`. That small loss of capacity is accepted so that, on
    most hosts, the maps have the same size in all releases and any agent can adopt them.

    Source: LOCAL_FREE_TARGET in kernel/bpf/bpf_lru_list.c.
    """
    idle = LRU_BATCH * cpus
    return entries + idle if idle > entries // 100 else entries


def open_object(path: Path) -> Any:
    """Opens a BPF object file without loading it. The caller must close the returned handle."""
    lib.xg_capture_messages()
    lib.xg_clear_message()
    handle = lib.bpf_object__open_file(os.fsencode(path), ffi.NULL)
    if handle == ffi.NULL:
        raise system_error(f"cannot open {path.name}", ffi.errno)
    return handle


class BpfObject:
    """A loaded BPF object file with its maps and programs.

    Args:
        name: The name of the file in this package, without `.bpf.o`.
        max_entries: The capacity of each map that is sized at load time, by map name.
        shared: BPF maps of another object, which replace this object's maps of the same name.
        adopted: Pinned BPF maps, which replace this object's maps of the same name. Each pinned map
            must have the same shape as the map that it replaces.
        multi_buffer: The name of the XDP program that accepts multi-buffer frames, such as jumbo
            frames, or "" if no program does.
        no_attach_type: The name of the XDP program that is loaded without an attach type (see
            `dispatcher.probe`), or "".
        constants: The content of read-only sections, by their names.
        only: The name of the one program to load, or "" for all. The verifier skips the others.

    Attributes:
        conntrack_obstacle: The reason why the programs' conntrack lookups find nothing, or None.

    Raises:
        HostError: The file is missing, or the kernel rejected it.
        AdoptionError: A map in `adopted` has a different shape, or the object has no such map.
    """

    def __init__(
        self,
        name: str,
        *,
        max_entries: Mapping[str, int] | None = None,
        shared: Mapping[str, BpfMap] | None = None,
        adopted: Mapping[str, BpfMap] | None = None,
        multi_buffer: str = "",
        no_attach_type: str = "",
        constants: Mapping[str, bytes] | None = None,
        only: str = "",
    ) -> None:
        path = OBJECT_DIR / f"{name}.bpf.o"
        if not path.exists():
            raise HostError(f"{path.name} is not built: run `make setup`")
        self.name = name
        self._object = open_object(path)
        try:
            lockdown = {} if may_read_kernel() else {LOCKDOWN_SECTION: b"\0"}
            self._set_constants({**lockdown, **(constants or {})})
            self._size_maps(max_entries or {})
            self._reuse_maps(shared or {})
            self._compare_shapes(adopted or {})
            self._reuse_maps(adopted or {})
            if multi_buffer:
                program = self._program(multi_buffer)
                rc = lib.bpf_program__set_flags(program, lib.BPF_F_XDP_HAS_FRAGS)
                checked(f"cannot set the flags of {multi_buffer}", rc)
            if no_attach_type:
                rc = lib.bpf_program__set_expected_attach_type(self._program(no_attach_type), 0)
                checked(f"cannot set the attach type of {no_attach_type}", rc)
            for program in self._programs() if only else ():
                lib.bpf_program__set_autoload(program, program == self._program(only))
            self.conntrack_obstacle = kfuncs.link() if self._calls_kfuncs() else None
            if (rc := lib.bpf_object__load(self._object)) < 0:
                raise load_error(path.name, -rc, is_locked_down=not may_read_kernel())
        except (HostError, AdoptionError):
            self.close()
            raise
        self.maps = {bpf_map.name: bpf_map for bpf_map in self._maps()}

    def _programs(self) -> Iterator[Any]:
        program = ffi.NULL
        while program := lib.bpf_object__next_program(self._object, program):
            yield program

    def _calls_kfuncs(self) -> bool:
        sections = map(lib.bpf_program__section_name, self._programs())
        return KFUNC_SECTION in map(ffi.string, sections)

    def _handles(self) -> dict[str, Any]:
        handles = {}
        handle = lib.bpf_object__next_map(self._object, ffi.NULL)
        while handle != ffi.NULL:
            handles[ffi.string(lib.bpf_map__name(handle)).decode()] = handle
            handle = lib.bpf_object__next_map(self._object, handle)
        return handles

    def _set_constants(self, constants: Mapping[str, bytes]) -> None:
        for name, handle in self._handles().items():
            if value := constants.get(name):
                rc = lib.bpf_map__set_initial_value(handle, value, len(value))
                checked(f"cannot initialize map {name}", rc)

    def _size_maps(self, max_entries: Mapping[str, int]) -> None:
        for name, handle in self._handles().items():
            wanted = max_entries.get(name, lib.bpf_map__max_entries(handle))
            if lib.bpf_map__type(handle) == LRU_HASH:
                wanted = lru_size(wanted, possible_cpus())
            if wanted != lib.bpf_map__max_entries(handle):
                checked(f"cannot resize map {name}", lib.bpf_map__set_max_entries(handle, wanted))

    def _reuse_maps(self, maps: Mapping[str, BpfMap]) -> None:
        for name, handle in self._handles().items():
            if name in maps:
                checked(f"cannot reuse map {name}", lib.bpf_map__reuse_fd(handle, maps[name].fd))

    def _compare_shapes(self, maps: Mapping[str, BpfMap]) -> None:
        handles = self._handles()
        for name, adopted in maps.items():
            if name not in handles:
                raise AdoptionError(f"this version does not use the pinned map {name}")
            handle = handles[name]
            wanted = MapShape(
                lib.bpf_map__type(handle),
                lib.bpf_map__key_size(handle),
                lib.bpf_map__value_size(handle),
                lib.bpf_map__max_entries(handle),
                lib.bpf_map__map_flags(handle),
            )
            if map_shape(adopted.fd) != wanted:
                raise AdoptionError(f"the pinned map {name} has a different type, size or flags")

    def _maps(self) -> list[BpfMap]:
        return [
            BpfMap(
                name,
                lib.bpf_map__fd(handle),
                lib.bpf_map__max_entries(handle),
                lib.bpf_map__value_size(handle),
                lib.bpf_map__key_size(handle),
            )
            for name, handle in self._handles().items()
        ]

    def program_fd(self, name: str) -> int:
        """Returns a program's descriptor, which remains owned by this object."""
        return int(lib.bpf_program__fd(self._program(name)))

    def _program(self, name: str) -> Any:
        program = lib.bpf_object__find_program_by_name(self._object, name.encode())
        if program == ffi.NULL:
            raise HostError(f"{self.name}.bpf.o has no program {name}: run `make setup` again")
        return program

    def close(self) -> None:
        """Frees the programs and maps, except those that are attached or pinned. Idempotent."""
        # The attribute is cleared first, because another thread may call `close` during the call.
        handle, self._object = self._object, ffi.NULL
        if handle != ffi.NULL:
            lib.bpf_object__close(handle)


@contextmanager
def opened_map(pin: Path) -> Iterator[BpfMap]:
    """Opens a map with `BpfMap.pinned`, and closes it afterwards."""
    found = BpfMap.pinned(pin)
    try:
        yield found
    finally:
        os.close(found.fd)


Pin = TypeVar("Pin", bound=Path | None)


class Pinned(Generic[Pin]):
    """An open BPF object, and the path at which it is pinned."""

    def __init__(self, pin: Pin, fd: int) -> None:
        self.pin: Pin = pin
        self.fd = fd

    @classmethod
    def find(cls, pin: Pin) -> Self | None:
        """Opens the object that a previous process pinned, or returns None if there is none."""
        fd = lib.bpf_obj_get(os.fsencode(str(pin))) if pin else -1
        return cls(pin, fd) if fd >= 0 else None

    def close(self) -> None:
        """Closes the descriptor; the pin keeps the object alive."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)


def _map_ids(program_fd: int) -> frozenset[int]:
    ids = ffi.new("uint32_t[]", MAPS_MAX)
    room = {"nr_map_ids": MAPS_MAX, "map_ids": int(ffi.cast("uintptr_t", ids))}
    info = object_info(program_fd, "bpf_prog_info", "query a BPF program", **room)
    return frozenset(list(ids)[: info.nr_map_ids])


def maps_of(program_id: int) -> frozenset[int]:
    """Returns the ids of a program's maps."""
    fd = lib.bpf_prog_get_fd_by_id(program_id)
    if fd == -errno.ENOENT:  # The program was unloaded in the meantime.
        return frozenset()
    with closing(Pinned(None, checked("cannot query a BPF program", fd))):
        return _map_ids(fd)


def uses_map(program_fd: int, map_fd: int) -> bool:
    """Returns whether a program uses a map. The result is False if either cannot be queried."""
    try:
        return object_info(map_fd, "bpf_map_info", "query a BPF map").id in _map_ids(program_fd)
    except HostError:
        return False


def possible_cpus() -> int:
    """Returns the number of possible CPUs. A per-CPU map has that many values for each key."""
    return checked("cannot read the number of CPUs", lib.libbpf_num_possible_cpus())
