# SPDX-License-Identifier: BSD-2-Clause
"""Acts as a guest's init that runs a command with the files of the machine outside.

The arguments are the folder of the kernel's modules, and the command. QEMU shares the files
read-only, and an overlay keeps the guest's changes in its memory. The kernel loads modules on
demand, as on a server.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.vm.init import MOUNTS, PORT, mount, send_message

MODULES: Final = ("virtio_pci", "9pnet_virtio", "9p", "overlay")
SHARE: Final = (
    "-virtfs", "local,path=/,mount_tag=root,security_model=none,readonly=on,multidevs=remap",
)  # fmt: skip
FURTHER_MOUNTS: Final = (
    ("tmpfs", "/run"), ("tmpfs", "/dev/shm"), ("devpts", "/dev/pts"),
    ("tracefs", "/sys/kernel/tracing"),
)  # fmt: skip


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def switch_root() -> None:
    """Replaces the root as switch_root(8) does. A plain chroot would forbid user namespaces."""
    mount("tmpfs", "/layers")
    os.chdir("/layers")
    for name in ("lower", "upper", "work", "merged"):
        os.mkdir(name)
    _run("mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 root lower")
    _run("mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged")
    os.chdir("merged")
    _run("mount --move . /")
    os.chroot(".")


def set_up(modules: Path, folder: Path) -> None:
    """Does what a distribution's init would. /tmp is emptied unless `folder` is in it."""
    for kind, mount_point in (*MOUNTS, *FURTHER_MOUNTS):
        mount(kind, mount_point)
    if not folder.is_relative_to("/tmp"):
        mount("tmpfs", "/tmp")
    os.mkdir("/run/lock")
    mount("tmpfs", "/lib/modules")
    os.symlink(modules, f"/lib/modules/{modules.name}")
    os.symlink("/proc/self/fd", "/dev/fd")
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.symlink(f"fd/{number}", f"/dev/{name}")
    _run("modprobe tun")  # Without udev, /dev/net/tun exists only after this.
    _run("ip link set lo up")
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 524288))  # These are systemd's defaults.


def main() -> None:
    modules, *command = sys.argv[1:]
    folder = Path.cwd()
    switch_root()
    set_up(Path(modules), folder)
    with open(PORT, "wb"):  # init.py explains why it is held open.
        child = subprocess.Popen(
            command, cwd=folder, stdin=subprocess.DEVNULL, start_new_session=True
        )
        while os.wait()[0] != child.pid:
            pass  # Process 1 must reap orphans, or tests would see them as still running.
        send_message(kind="ended")


if __name__ == "__main__":
    main()
