# SPDX-License-Identifier: BSD-2-Clause
"""Uses the kernel's mount table to find the cgroup v2 tree and to mount a BPF file system."""

from __future__ import annotations

import errno
import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pyxdp_gossip.errors import HostError

# A thread may have its own mount namespace, so this path does not use /proc/self.
MOUNTS = Path("/proc/thread-self/mounts")
BPFFS = Path("/sys/fs/bpf")
PID1 = Path("/proc/1")  # PID 1 has the mounts of the host or of the container.
OWN_MOUNTS = (
    "the BPF pins are on a private mount, as under `ip netns exec`: start the agent with `nsenter "
    "--net=/run/netns/NAME`"
)

# The pinned maps decide where packets go, so only root may open or replace them.
BPFFS_MODE = 0o700


def mount_points(text: str) -> list[tuple[Path, str]]:
    """Parses /proc/mounts into (mount point, file system type) pairs, in mount order.

    Source: proc(5). Space, tab, newline and backslash are written as octal escapes.
    """
    found = []
    for line in text.splitlines():
        fields = line.split(" ")
        if len(fields) >= 3:
            unescaped = re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), fields[1])
            found.append((Path(unescaped), fields[2]))
    return found


def type_at(path: Path, mounts: list[tuple[Path, str]]) -> str:
    """Returns the type of the file system that contains `path`, or "" if there is none.

    `path` must be absolute and free of symlinks. If two file systems are mounted on one folder,
    the later mount counts, because it hides the earlier one.
    """
    depth, kind = -1, ""
    for point, point_kind in mounts:
        if path.is_relative_to(point) and len(point.parts) >= depth:
            depth, kind = len(point.parts), point_kind
    return kind


def is_covered(path: Path) -> bool:
    """Returns whether a second BPF file system is mounted over the one that contained `path`.

    The check compares device numbers, because a systemd service may see the same file system
    mounted twice.

    Source: proc_pid_mountinfo(5).
    """
    devices = set()
    for line in MOUNTS.with_name("mountinfo").read_text().splitlines():
        (_, _, device, _, point, *_), _, (kind, *_) = map(str.split, line.partition(" - "))
        if kind == "bpf" and path.is_relative_to(point):
            devices.add(device)
    return len(devices) > 1


def cgroup2_mount() -> Path:
    """Returns the mount point of cgroup v2, which is /sys/fs/cgroup except on hybrid systems.

    `ip netns exec` mounts a new /sys, which hides the tree. In that case the returned path leads
    through the mounts of PID 1.

    Raises:
        HostError: cgroup v2 is not mounted.
    """
    found = _cgroup2_in(MOUNTS)
    if found is not None:
        return found
    with suppress(OSError):
        found = _cgroup2_in(PID1 / "mounts")
    if found is not None:
        return PID1 / "root" / found.relative_to("/")
    raise HostError(
        "cgroup v2 is not mounted: run `mount -t cgroup2 none /sys/fs/cgroup/unified`, or set "
        "[dataplane] cgroup"
    )


def _cgroup2_in(table: Path) -> Path | None:
    mounts = mount_points(table.read_text())
    for point, kind in mounts:
        if kind == "cgroup2" and type_at(point, mounts) == "cgroup2":
            return point
    return None


def is_private(path: Path) -> bool:
    """Returns whether `path` is on a private mount, whose pins disappear when this process exits.

    A mount is private if PID 1 does not share it. Returns False if PID 1's mounts cannot be read.
    """
    existing = next(folder for folder in (path, *path.parents) if folder.exists())
    try:
        theirs = (PID1 / "root" / existing.relative_to("/")).stat()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return not os.path.samestat(existing.stat(), theirs)


def ensure_bpffs(path: Path) -> Path:
    """Creates the folder `path` on a BPF file system, after mounting /sys/fs/bpf if necessary.

    Returns:
        The absolute form of `path`, with symlinks resolved.

    Raises:
        HostError: `path` is neither on a BPF file system nor below /sys/fs/bpf. Also raised if the
            mount fails, or if the folder cannot be created.
    """
    path = path.resolve()
    try:
        if type_at(path, mount_points(MOUNTS.read_text())) != "bpf":
            if not path.is_relative_to(BPFFS):
                raise HostError(
                    f"{path} is not on a BPF file system: use a folder below {BPFFS}, or run "
                    f"`mount -t bpf bpf {path}`"
                )
            _mount_bpffs()
        path.mkdir(mode=BPFFS_MODE, parents=True, exist_ok=True)
    except OSError as error:
        raise _pin_error(path, error) from error
    return path


def _pin_error(path: Path, error: OSError) -> HostError:
    if error.errno in (errno.EPERM, errno.EACCES):
        return HostError(f"cannot use {path} for BPF pins: CAP_SYS_ADMIN is missing; run as root")
    return HostError(f"cannot use {path} for BPF pins: {error.strerror}")


def _mount_bpffs() -> None:
    """Mounts the BPF file system, unless another agent has mounted it in the meantime."""
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    with _locked(BPFFS):
        if type_at(BPFFS, mount_points(MOUNTS.read_text())) == "bpf":
            return
        options = f"mode={BPFFS_MODE:o}".encode()
        if libc.mount(b"bpf", str(BPFFS).encode(), b"bpf", ctypes.c_ulong(0), options) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Locks a folder, to prevent a second mount that would hide the first mount and its pins."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
