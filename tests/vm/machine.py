# SPDX-License-Identifier: BSD-2-Clause
"""Boots a QEMU guest with a job, reads its messages, and enforces a time limit.

The guest is emulated (TCG) rather than virtualised, because /dev/kvm may exist and still not work.
Its NICs are connected either to hubs inside QEMU, which are invisible to this machine, or to a tap
device in a test's namespace.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

from tests.vm.cpio import Archive
from tools.debian_packages import CACHE, Parts
from tools.needs import CannotRunError

# The image, pytest and two agents with UDP services take about 200 MiB each, beside the kernel.
HARDWARE: Final = ("-m", "2G", "-smp", "2")
# With this hardware, one instruction takes a nanosecond, and idle time is skipped. The agents'
# timeouts and the clients' waits then have their usual meaning, however slow the emulation is.
COUNTED_TIME: Final = ("-m", "3G", "-smp", "1", "-icount", "shift=0,sleep=off")
# The number of virtio NICs on hubs. They form pairs, and each pair has its own hub.
NICS: Final = 4
# The guest kernel's command line. It makes an oops end the guest. The other parameters speed up the
# boot and shorten waits for RCU.
COMMAND_LINE: Final = (
    "console=ttyS0 rdinit=/init oops=panic panic=-1 loglevel=4 mitigations=off nokaslr audit=0 "
    "rcupdate.rcu_expedited=1 random.trust_cpu=on no_timer_check tsc=reliable"
)
# QEMU's device options for a virtio NIC. AF_XDP zero-copy needs iommu_platform and disable-legacy,
# and also queue_reset, which is on by default.
NIC: Final = "virtio-net-pci,iommu_platform=on,disable-legacy=on,romfile="
# These QEMU models use the same Linux drivers as real NICs.
MODELS: Final = ("igb", "vmxnet3", "e1000e")
# Two NICs of each model. The second of each is for the hosts that tests add and remove.
REAL_NICS: Final = (*MODELS, *MODELS)
LAST_LINES: Final = 40
# A boot takes 20 seconds. It is repeated once if QEMU ends, or has not booted after this time. QEMU
# 10.0 may abort with "iotlb_to_section: Assertion" while the guest's second CPU starts:
# https://gitlab.com/qemu-project/qemu/-/issues/1921
FIRST_BOOT_S: Final = 300.0


def hub_nics() -> list[str]:
    """Returns the QEMU arguments for NICS virtio NICs on hubs."""
    return [word for number in range(NICS) for word in _on_hub(number, NIC)]


def real_nics() -> list[str]:
    """Returns the QEMU arguments for REAL_NICS, each of which shares a hub with a virtio NIC."""
    words = []
    for index, model in enumerate(REAL_NICS):
        # Each NIC gets its own bus, because igb's virtual functions occupy slots on the bus.
        words += ["-device", f"pcie-root-port,id=p{index},chassis={index + 1}"]
        bus = "" if model == "vmxnet3" else f",bus=p{index}"
        words += _on_hub(2 * index, f"{model},romfile={bus}")
        words += _on_hub(2 * index + 1, NIC)
    return words


def bench_nics() -> list[str]:
    """Returns the QEMU arguments for two hubs. A virtio NIC faces another one, and then an igb."""
    devices = (NIC, NIC, NIC, "igb,romfile=,bus=p0")
    nics = [word for number, device in enumerate(devices) for word in _on_hub(number, device)]
    return ["-device", "pcie-root-port,id=p0,chassis=1", *nics]


def _on_hub(number: int, device: str) -> list[str]:
    """Returns the QEMU arguments for one NIC. An even `number` and the next share a hub."""
    return [
        "-netdev", f"hubport,id=n{number},hubid={number // 2}",
        "-device", f"{device},netdev=n{number},mac=02:00:00:00:0a:{number + 1:02x}",
    ]  # fmt: skip


def tap_nic(tap: str, mac: str, queues: int) -> list[str]:
    """Returns the QEMU arguments for a multi-queue NIC on a tap device in QEMU's namespace."""
    backend = f"tap,id=t0,ifname={tap},queues={queues},script=no,downscript=no,vhost=off"
    # Each queue needs two interrupt vectors. The control queue and configuration changes need one
    # each.
    device = f"{NIC},netdev=t0,mac={mac},mq=on,vectors={2 * queues + 2}"
    return ["-netdev", backend, "-device", device]


class GuestError(Exception):
    """The guest died or timed out. `Machine.last_lines` returns the end of its console output."""


class Machine:
    """One run of a guest. Use it as a context manager.

    Args:
        nics: the QEMU arguments for the guest's NICs.
        namespace: the network namespace to run QEMU in, or "" for that of this process.
        name: the base name of the console log file.
        hardware: the QEMU arguments for memory, processors and clock.
        parameters: further words for the kernel's command line.

    Attributes:
        console: the file with the output of the kernel and the tests.
    """

    def __init__(
        self,
        parts: Parts,
        images: list[Path],
        job: dict[str, Any],
        nics: Sequence[str] = (),
        namespace: str = "",
        name: str = "console",
        hardware: Sequence[str] = HARDWARE,
        parameters: str = "",
    ) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="guest-", dir=CACHE))
        self.console = CACHE / f"{name}.log"
        self._is_first_boot = True
        self._pending = b""
        self._lines: deque[bytes] = deque()
        self._devices = [*hardware, *(nics or hub_nics())]
        self._enter = ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
        try:
            initrd = self._initrd(images, job)
            self._boot = partial(self._start, parts, initrd, f"{COMMAND_LINE} {parameters}")
            self._process = self._boot()
        except BaseException:
            self.close()
            raise

    def _initrd(self, images: list[Path], job: dict[str, Any]) -> Path:
        initrd = self._folder / "initrd"
        with initrd.open("wb") as file:
            for image in images:
                with image.open("rb") as source:
                    shutil.copyfileobj(source, file, 1 << 20)
            archive = Archive(file)
            archive.write("/job.json", json.dumps(job).encode())
            archive.close()
        return initrd

    def _start(self, parts: Parts, initrd: Path, command_line: str) -> subprocess.Popen[bytes]:
        words = [
            "setpriv", "--pdeathsig", "KILL",  # The guest must not outlive a killed test run.
            *self._enter, parts.qemu,
            *(word for folder in parts.firmware for word in ("-L", folder)),
            "-M", "q35,accel=tcg", "-cpu", "max",
            "-display", "none", "-no-reboot", "-nodefaults",
            "-kernel", str(parts.kernel), "-initrd", str(initrd), "-append", command_line,
            "-serial", f"file:{self.console}", "-serial", "stdio",
            *self._devices,
        ]  # fmt: skip
        environment = {**os.environ, "LD_LIBRARY_PATH": parts.libraries}
        # Ubuntu's QEMU loads TCG as a module.
        environment["QEMU_MODULE_DIR"] = str(parts.tree / "usr/lib/x86_64-linux-gnu/qemu")
        try:
            return subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                env=environment,
                # The scheduler shares the CPUs among sessions (autogroup in sched(7)), and each
                # agent of another test has its own.
                start_new_session=True,
            )  # fmt: skip
        except OSError as error:
            raise CannotRunError(f"{parts.qemu}: {error}") from None

    def messages(self, limit_s: float) -> Iterator[dict[str, Any]]:
        """Yields the guest's messages, up to and including its "ended" message.

        Raises:
            GuestError: the guest died before that message, or took longer than `limit_s`.
        """
        until = time.monotonic() + limit_s
        while True:
            message = self._next(until, limit_s)
            yield message
            if message["kind"] == "ended":
                return

    def receive(self, limit_s: float) -> dict[str, Any]:
        """Returns the guest's next message.

        Raises:
            GuestError: the guest died, or sent none in time.
        """
        return self._next(time.monotonic() + limit_s, limit_s)

    def _next(self, until: float, limit_s: float) -> dict[str, Any]:
        if self._is_first_boot:
            self._is_first_boot = False
            try:
                return self._read(time.monotonic() + FIRST_BOOT_S, FIRST_BOOT_S)
            except GuestError:
                self._kill()
                self._process = self._boot()
        return self._read(until, limit_s)

    def _read(self, until: float, limit_s: float) -> dict[str, Any]:
        output: BinaryIO = self._process.stdout  # type: ignore[assignment]
        while not self._lines:
            left = until - time.monotonic()
            if left <= 0:
                raise GuestError(f"the guest took more than {limit_s:.0f} s")
            if not select.select([output], [], [], left)[0]:
                continue
            got = os.read(output.fileno(), 1 << 16)
            if not got:
                raise GuestError(f"the guest died: {self._reason()}")
            *lines, self._pending = (self._pending + got).split(b"\n")
            self._lines.extend(lines)
        found: dict[str, Any] = json.loads(self._lines.popleft())
        return found

    def ask(self, request: dict[str, Any], limit_s: float) -> dict[str, Any]:
        """Sends one request to the guest as a line of JSON, and returns its reply.

        Raises:
            GuestError: the guest died, or did not reply in time.
        """
        stdin: BinaryIO = self._process.stdin  # type: ignore[assignment]
        try:
            stdin.write(json.dumps(request).encode() + b"\n")
            stdin.flush()
        except OSError:
            raise GuestError(f"the guest died: {self._reason()}") from None
        return self.receive(limit_s)

    def _reason(self) -> str:
        self._process.wait()
        error: BinaryIO = self._process.stderr  # type: ignore[assignment]
        lines = error.read().decode(errors="replace").splitlines()
        # QEMU prints warnings about hubs that have no outside connection.
        errors = [line for line in lines if "warning:" not in line]
        return errors[-1] if errors else f"see {self.console}"

    def last_lines(self) -> str:
        """Returns the last lines that the kernel and the tests printed on the console."""
        if not self.console.exists():
            return ""
        lines = self.console.read_text(errors="replace").splitlines()
        return "\n".join(lines[-LAST_LINES:])

    def _kill(self) -> None:
        self._process.kill()
        self._process.communicate()

    def close(self) -> None:
        """Kills QEMU if it is still running, and removes the temporary files."""
        if hasattr(self, "_process"):
            self._kill()
        shutil.rmtree(self._folder, ignore_errors=True)

    def __enter__(self) -> Machine:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
