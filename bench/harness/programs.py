# SPDX-License-Identifier: BSD-2-Clause
"""Compiles the benchmarks' BPF and C programs on first use, and loads, attaches and runs them."""

from __future__ import annotations

import ctypes
import os
import platform
import shutil
import struct
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from pyxdp_gossip.linux.bpf.failures import checked
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject
from pyxdp_gossip.linux.bpf.libxdp import lib

HERE: Final = Path(__file__).resolve().parents[1]
CSRC: Final = HERE.parent / "csrc"
BUILD: Final = HERE / "build"

# These flags match how setup.py compiles the package's own C code.
C: Final = ("cc", "-O2", "-std=gnu11", "-Wall", "-Wextra", "-fno-strict-aliasing", f"-I{CSRC}")
TABLE: Final = tuple(
    f"table/session_{name}" for name in ("table", "cuckoo", "burst", "growth", "scan", "idle")
)

CHURN_OPEN_MAX: Final = 9000  # OPEN_MAX of csrc/churn.c
RTE_LIBRARIES: Final = ("-lrte_hash", "-lrte_eal")

BPF_SYSCALL: Final = {"x86_64": 321, "aarch64": 280}
BPF_PROG_TEST_RUN: Final = 10
LIVE_FRAMES: Final = 2  # BPF_F_TEST_XDP_LIVE_FRAMES, Linux 5.18
# The number of live frames per batch, which is the kernel's maximum. Small batches make the sender
# much slower.
LIVE_BATCH: Final = 256
FRAME_BYTES: Final = 60  # FRAME4_LEN of csrc/sending.h
FRAME6_BYTES: Final = 74
# bpf_attr of BPF_PROG_TEST_RUN: prog_fd, retval, data_size_in, data_size_out, data_in, data_out,
# repeat, duration, ctx_size_in, ctx_size_out, ctx_in, ctx_out, flags, cpu, batch_size
TEST_RUN: Final = struct.Struct("=IIIIQQIIIIQQIIII")

_libc = ctypes.CDLL(None, use_errno=True)


def _is_fresh(target: Path, source: Path) -> bool:
    # A virtual machine gets only the compiled files, without their sources.
    if not source.exists():
        return target.exists()
    inputs = [source]
    for folder in (CSRC, HERE / "csrc", HERE / "bpf"):
        inputs += folder.rglob("*.h")
    newest = max(path.stat().st_mtime for path in inputs)
    return target.exists() and target.stat().st_mtime > newest


def _compile(target: Path, source: Path, argv: list[str], *libraries: str | Path) -> None:
    if _is_fresh(target, source):
        return
    BUILD.mkdir(exist_ok=True)
    new = target.with_name(f"{target.name}.{os.getpid()}")
    subprocess.run([*argv, source, "-o", new, *libraries], check=True)
    new.replace(target)


def compiled(name: str) -> None:
    """Compiles bench/bpf/NAME.bpf.c if needed."""
    argv = [
        "clang", "-target", "bpf", "-mcpu=v3", "-std=gnu11", "-O2", "-g",
        "-Wall", "-Wextra", "-Werror", "-Wno-unused-parameter",
        f"-I{CSRC}", f"-I{HERE / 'csrc'}",
        "-idirafter", f"/usr/include/{platform.machine()}-linux-gnu", "-c",
    ]  # fmt: skip
    _compile(BUILD / f"{name}.bpf.o", HERE / "bpf" / f"{name}.bpf.c", argv)


def load(
    name: str,
    max_entries: Mapping[str, int] | None = None,
    shared: Mapping[str, BpfMap] | None = None,
) -> BpfObject:
    """Compiles bench/bpf/NAME.bpf.c if needed, and loads it as `BpfObject` does."""
    compiled(name)
    # With an absolute path, BpfObject does not search the package's folder.
    return BpfObject(str(BUILD / name), max_entries=max_entries, shared=shared)


def forwarder() -> Path:
    """Compiles the baseline AF_XDP forwarder if needed, and returns its path."""
    target = BUILD / "plain_forwarder"
    source = HERE / "csrc" / "plain_forwarder.c"
    _compile(target, source, ["cc", "-O2", "-std=gnu11", "-Wall", "-Wextra"], "-lxdp", "-lbpf")
    return target


def xsk_sender() -> Path:
    """Compiles the AF_XDP sender library if needed, and returns its path."""
    target = BUILD / "xsk_sender.so"
    source = HERE / "csrc" / "xsk_sender.c"
    _compile(target, source, [*C, "-shared", "-fPIC"], "-lxdp", "-lbpf")
    return target


def plain_tasks() -> Path:
    """Compiles the library of C loops that Python is compared with, and returns its path."""
    target = BUILD / "plain_tasks.so"
    argv = ["cc", "-O2", "-std=gnu11", "-Wall", "-Wextra", "-shared", "-fPIC"]
    _compile(target, HERE / "csrc" / "plain_tasks.c", argv, "-lxdp", "-lbpf")
    return target


def opener() -> Path:
    """Compiles the program that opens connections if needed, and returns its path."""
    target = BUILD / "opener"
    argv = ["cc", "-O2", "-std=gnu11", "-Wall", "-Wextra", "-Werror"]
    _compile(target, HERE / "csrc" / "opener.c", argv)
    return target


def late_client() -> Path:
    """Compiles the client that sends late segments if needed, and returns its path."""
    target = BUILD / "late_client"
    _compile(target, HERE / "csrc" / "late_client.c", [*C, "-Werror"])
    return target


def churn() -> Path:
    """Compiles the program that opens connections at full speed if needed, and returns its path."""
    target = BUILD / "churn"
    _compile(target, HERE / "csrc" / "churn.c", [*C, "-Werror"])
    return target


def core_latency_ns(cpu: int, other_cpu: int) -> float:
    """Returns the time that a cache line currently takes from one CPU to the other."""
    if cpu == other_cpu:
        return 0.0
    program = _program(BUILD / "core_latency", C, [], ["-lpthread"])
    return float(subprocess.check_output([program, str(cpu), str(other_cpu)]))


def pipeline_alone() -> Path:
    """Compiles the program that only forwards strays if needed, and returns its path."""
    loop = [_object(CSRC / "loop" / f"{name}.c") for name in ("xsk_loop", "xsk_loop_run")]
    return _program(BUILD / "pipeline_alone", C, [*_pipeline(), *loop], ["-lxdp", "-lbpf"])


def _pipeline() -> list[Path]:
    objects = [_object(CSRC / f"{name}.c") for name in (*TABLE, "forward/forward")]
    return [*objects, _object(HERE / "csrc" / "lookup_pipeline.c")]


def rte_alone() -> Path | None:
    """Compiles the rte_hash lookup program if needed. Returns its path, or None without DPDK."""
    rte = _rte()
    return _program(BUILD / "rte_alone", C, [rte], RTE_LIBRARIES) if rte else None


def _rte() -> Path | None:
    flags = dpdk_flags("--cflags")
    return _object(HERE / "csrc" / "lookup_rte.c", [*C, *flags]) if flags else None


def dpdk_flags(option: str) -> list[str]:
    """Returns DPDK's `--cflags` or `--libs`, or an empty list if it is not installed."""
    if not shutil.which("pkg-config"):
        return []
    found = subprocess.run(["pkg-config", option, "libdpdk"], capture_output=True, text=True)
    return found.stdout.split()


def dpdk_peer() -> Path:
    """Compiles the DPDK forwarder if needed, with -O3 like DPDK's examples; returns its path."""
    argv = [*C, "-O3", *dpdk_flags("--cflags")]
    return _program(BUILD / "dpdk_peer", argv, [], dpdk_flags("--libs"))


def lookup_peers() -> Path:
    """Compiles the lookup benchmark, with rte_hash and libcuckoo if installed; returns its path."""
    objects = _pipeline()
    defines: list[str] = []
    libraries: list[str] = []
    if rte := _rte():
        objects.append(rte)
        defines.append("-DWITH_DPDK")
        libraries += RTE_LIBRARIES
    if Path("/usr/include/libcuckoo").is_dir():
        theirs = ["c++", "-O2", "-std=c++17", "-Wall", "-Wextra", "-msse4.2", f"-I{CSRC}"]
        objects.append(_object(HERE / "csrc" / "lookup_cuckoo.cc", theirs))
        defines.append("-DWITH_CUCKOO")
        libraries += ["-lstdc++", "-lpthread"]
    target = BUILD / "-".join(["lookup_peers", *(define[7:].lower() for define in defines)])
    return _program(target, [*C, *defines], objects, libraries)


def forward_peers() -> Path | None:
    """Compiles the comparison of forwarders if needed. Returns its path, or None without DPDK."""
    if not (rte := _rte()):
        return None
    peer = _object(HERE / "csrc" / "lookup_rte_forward.c", [*C, "-O3", *dpdk_flags("--cflags")])
    return _program(BUILD / "forward_peers", C, [*_pipeline(), rte, peer], RTE_LIBRARIES)


def table_sharing() -> Path:
    """Compiles the benchmark of concurrent table access if needed, and returns its path."""
    objects = [_object(CSRC / f"{name}.c") for name in TABLE]
    return _program(BUILD / "table_sharing", C, objects, ["-lpthread"])


def _object(source: Path, argv: Sequence[str] = ()) -> Path:
    target = BUILD / f"{source.stem}.o"
    _compile(target, source, [*(argv or C), "-c"])
    return target


def _program(
    target: Path, argv: Sequence[str], objects: Sequence[Path], libraries: Sequence[str]
) -> Path:
    """Links a program. Its source file is named after `target`, up to the first hyphen."""
    if target.exists():
        made = target.stat().st_mtime
        if any(path.stat().st_mtime > made for path in objects):
            target.unlink()
    source = HERE / "csrc" / f"{target.name.partition('-')[0]}.c"
    _compile(target, source, [*argv], *objects, *libraries)
    return target


@contextmanager
def attached(program_fd: int, ifindex: int) -> Iterator[None]:
    """Attaches an XDP program in native mode to an interface in the calling thread's namespace.

    The program is detached when the context ends, or at the latest when this process exits.
    """
    link = lib.xg_link_create(program_fd, ifindex, lib.BPF_XDP, lib.XDP_FLAGS_DRV_MODE)
    checked("attach XDP (native)", link)
    try:
        yield
    finally:
        os.close(link)


def run_live(program_fd: int, frames: int, frame_len: int) -> None:
    """Runs an XDP program on `frames` live frames, in the calling thread's namespace and CPU.

    Raises:
        OSError: The kernel refused the run, or a signal interrupted it (EINTR).

    Source: Documentation/bpf/bpf_prog_run.rst of the kernel, "Running XDP programs in live
    frame mode".
    """
    frame = ctypes.create_string_buffer(frame_len)
    packed = TEST_RUN.pack(
        program_fd, 0, frame_len, 0, ctypes.addressof(frame), 0,
        frames, 0, 0, 0, 0, 0, LIVE_FRAMES, 0, LIVE_BATCH, 0,
    )  # fmt: skip
    attributes = ctypes.create_string_buffer(packed)
    rc = _libc.syscall(
        BPF_SYSCALL[platform.machine()], BPF_PROG_TEST_RUN, attributes, TEST_RUN.size
    )
    if rc < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"BPF_PROG_TEST_RUN with live frames: {os.strerror(code)}")


def run_xsk_sender(sending: ctypes.Structure, queue: int) -> None:
    """Sends by AF_XDP from the calling thread's namespace and CPU until `sending.stopping` is set.

    Args:
        sending: A `struct sending` (bench/csrc/sending.h).
        queue: A queue of the interface to which no other AF_XDP socket is bound.

    Raises:
        OSError: The kernel refused to set up the socket or to send.
    """
    library = ctypes.CDLL(str(xsk_sender()))
    code = -library.xsk_sender_run(ctypes.byref(sending), queue)
    if code:
        raise OSError(code, f"sending by AF_XDP: {os.strerror(code)}")
