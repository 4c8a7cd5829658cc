# SPDX-License-Identifier: BSD-2-Clause
"""Acts as the guest's init: mounts file systems, loads modules, runs the tests, and powers off.

It runs before anything is set up, so it uses only the standard library. Test reports go to the
second serial port, as one line of JSON each. Kernel messages go to the first serial port.
"""

import ctypes
import glob
import json
import os
import signal
import subprocess
import time
import traceback
from pathlib import Path

MOUNTS = (
    ("proc", "/proc"), ("sysfs", "/sys"), ("devtmpfs", "/dev"), ("bpf", "/sys/fs/bpf"),
    ("cgroup2", "/sys/fs/cgroup"), ("securityfs", "/sys/kernel/security"),
)  # fmt: skip
JOB = "/job.json"
PORT = "/dev/ttyS1"
# A link to the checkout's Python, whose own path may not fit a `#!` line: it may contain a space.
PYTHON = "/python"
FINIT_MODULE = 313  # The system call number on x86_64. libc has no wrapper for it.
RB_POWER_OFF = 0x4321FEDC
RB_AUTOBOOT = 0x01234567

libc = ctypes.CDLL(None, use_errno=True)


def mount(kind: str, mount_point: str) -> None:
    os.makedirs(mount_point, exist_ok=True)
    if libc.mount(kind.encode(), mount_point.encode(), kind.encode(), 0, None) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), mount_point)


def load(path: str) -> None:
    with open(path, "rb") as file:
        if libc.syscall(FINIT_MODULE, file.fileno(), b"", 0) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)


def start() -> None:
    for kind, mount_point in MOUNTS:
        mount(kind, mount_point)
    for path in sorted(glob.glob("/modules/*.ko")):
        load(path)
    # The kernel leaves a packet that was read on another CPU for the receiving CPU to free
    # (skb_attempt_defer_free() in net/core/skbuff.c). An idle CPU keeps it for minutes, and the
    # kernel then logs "stalled pool shutdown" as if a test had leaked the page.
    Path("/proc/sys/net/core/skb_defer_max").write_text("0")


def send_message(**what: object) -> None:
    with open(PORT, "w") as port:
        port.write(json.dumps(what) + "\n")


def main() -> None:
    start()
    job = json.loads(Path(JOB).read_text())
    send_message(
        kind="booted", seconds=time.clock_gettime(time.CLOCK_BOOTTIME), kernel=os.uname().release
    )
    argv = [os.readlink(PYTHON), *job["arguments"]]
    if job.get("replaces_init"):
        os.chdir(job["folder"])
        os.execve(argv[0], argv, job["environment"])
    # PORT is held open, because its last close frees its interrupt. Linux 6.1 sometimes misses the
    # next one then ("No irq handler for vector"), and discards that message after 30 seconds.
    with open("/dev/ttyS0", "wb", buffering=0) as console, open(PORT, "wb"):
        process = subprocess.Popen(
            argv, cwd=job["folder"], stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if job.get("sends_output") else console,
            stderr=subprocess.STDOUT, text=True,
            env={**job["environment"], "PATH": os.environ.get("PATH", "") + ":/usr/sbin:/usr/bin"},
        )  # fmt: skip
        for line in process.stdout or ():
            send_message(kind="output", line=line)
        send_message(kind="ended", code=process.wait())


if __name__ == "__main__":
    try:
        main()
    except BaseException:
        traceback.print_exc()
        if os.path.exists(PORT):
            send_message(kind="broken", why=traceback.format_exc().strip().splitlines()[-1])
    os.sync()
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    libc.reboot(RB_AUTOBOOT)  # With QEMU's -no-reboot, a reboot is the fastest power-off.
