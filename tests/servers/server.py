# SPDX-License-Identifier: BSD-2-Clause
"""Boots one emulated server from a disk, and runs commands on it over SSH."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.commands import in_namespace
from tests.servers.disks import Disk
from tests.waiting import wait_for
from tools import debian_packages

# The limit of a boot or a command. It only ends a test that hangs.
TIMEOUT_S: Final = 900.0
POLL_S: Final = 2.0
QUEUES: Final = 4
MACHINES: Final = {
    "amd64": ("-M", "q35,sata=off,smbus=off,i8042=off", "-cpu", "max"),
    "arm64": ("-M", "virt,gic-version=3", "-cpu", "neoverse-n1"),
}
CONSOLES: Final = {"amd64": "ttyS0", "arm64": "ttyAMA0"}
# An emulated machine is slow, so systemd waits longer, and starts less.
UNUSED_UNITS: Final = (
    "systemd-logind.service", "systemd-binfmt.service", "modprobe@drm.service",
    "modprobe@fuse.service", "modprobe@configfs.service", "modprobe@efi_pstore.service",
    "modprobe@loop.service", "modprobe@dm_mod.service",
)  # fmt: skip
COMMAND_LINE: Final = (
    "root=/dev/vda rw quiet oops=panic mitigations=off no_timer_check cryptomgr.notests "
    "modprobe.blacklist=cfg80211 fsck.mode=skip systemd.show_status=no "
    "systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900 "
) + " ".join(f"systemd.mask={unit}" for unit in UNUSED_UNITS)
SSH_FAILED: Final = 255
BONDED: Final = 2  # The number of the server for which files/set-up.sh configures a bond.
# systemd-networkd gives up on a new device after 25 s, which a slow server needs for the module.
BOND_MODULES: Final = "modules_load=bonding,8021q"


def taps_of(number: int) -> list[str]:
    """Returns the names of the tap devices behind a server's NICs."""
    return [f"host{number}-{port}" for port in range(2 if number == BONDED else 1)]


def _nic_options(number: int) -> Iterator[str]:
    for port, tap in enumerate(taps_of(number)):
        nic = f"mac=02:00:00:00:{number:02x}:{port:02x},mq=on,vectors={2 * QUEUES + 2},romfile="
        yield from ("-netdev", f"tap,id={tap},ifname={tap},queues={QUEUES},script=no,downscript=no")
        yield from ("-device", f"virtio-net-pci,netdev={tap},{nic}")


class Server:
    """One host of the POP. What it writes to its disk lasts until `close()`, also over a reboot.

    Args:
        router: the network namespace with the devices of `taps_of`.
        logs: the folder for the output of the console and of all commands.
        images: further disk images, which the server sees as /dev/vdb and so on.
    """

    def __init__(
        self, number: int, disk: Disk, kernel: str, router: str, logs: Path, images: Sequence[Path]
    ) -> None:
        self.number = number
        self.name = f"host{number}"
        self.address = names.host_address(number).ipv4
        self._log = logs / f"{self.name}.log"
        self._folder = tempfile.TemporaryDirectory(prefix="server-")
        self._enter = in_namespace(router)
        self._ssh_options = [
            "-F", "/dev/null", "-i", str(disk.ssh_key), "-oBatchMode=yes", "-oLogLevel=ERROR",
            "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oConnectTimeout=60",
            # All commands share one connection, because a login takes seconds.
            "-oControlMaster=auto", "-oControlPersist=600", "-oServerAliveInterval=30",
            f"-oControlPath={self._folder.name}/ssh",
        ]  # fmt: skip
        emulator = debian_packages.emulator(disk.architecture)
        console = CONSOLES[disk.architecture]
        own = f"systemd.hostname={self.name} {BOND_MODULES * (number == BONDED)}"
        drives = [
            f"file={image},format=raw,if=virtio,snapshot=on" for image in (disk.image, *images)
        ]
        words = [
            "setpriv", "--pdeathsig", "KILL", *self._enter, emulator.qemu,
            *(word for folder in emulator.firmware for word in ("-L", folder)),
            *MACHINES[disk.architecture], "-accel", "tcg", "-m", "1536M", "-nodefaults",
            "-display", "none", "-serial", f"file:{logs / self.name}.console",
            "-kernel", f"{disk.folder}/vmlinuz-{kernel}",
            "-initrd", f"{disk.folder}/initrd.img-{kernel}",
            "-append", f"{COMMAND_LINE} console={console} {own}",
            *(word for drive in drives for word in ("-drive", drive)),
            *_nic_options(number), "-device", "virtio-rng-pci",
        ]  # fmt: skip
        with self._log.open("w") as log:
            self._qemu = subprocess.Popen(
                words, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                env={**os.environ, "LD_LIBRARY_PATH": emulator.libraries},
            )  # fmt: skip

    def __str__(self) -> str:
        return self.name

    def close(self) -> None:
        """Cuts the power."""
        self._disconnect()
        self._qemu.kill()
        self._qemu.wait()
        self._folder.cleanup()

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a shell script as root. The script ends at the first command that fails."""
        assert self._qemu.poll() is None, f"{self}: QEMU ended; see {self._log}"
        return self._call(["ssh", *self._ssh_options, f"root@{self.address}", f"set -e; {script}"])

    def run(self, script: str) -> str:
        """Runs a shell script that must succeed, and returns its standard output."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{self}: {script}: {(done.stdout + done.stderr)[-1500:]}"
        return done.stdout.strip()

    def query(self, script: str) -> Any:
        """Returns the JSON that a script prints, whatever its exit status."""
        done = self.attempt(script)
        assert done.stdout, f"{self}: {script}: {done.stderr}"
        return json.loads(done.stdout)

    def upload(self, source: Path, target: str) -> None:
        """Copies a file to the server."""
        words = ["scp", "-O", *self._ssh_options, str(source), f"root@{self.address}:{target}"]
        self._call(words).check_returncode()

    def wait_until(self, script: str) -> None:
        """Runs a script again and again, until it succeeds."""
        wait_for(
            lambda: self.attempt(script).returncode == 0,
            f"{self}: {script}",
            timeout_s=TIMEOUT_S,
            poll_s=POLL_S,
        )

    def wait_booted(self) -> None:
        """Waits until systemd has started all that it starts at boot."""
        self.wait_until("systemctl is-system-running --wait | grep -x -e running -e degraded")

    def reboot(self) -> None:
        """Reboots the server in order, and waits until it has booted."""
        boot = self.run("cat /proc/sys/kernel/random/boot_id")
        assert self.attempt("systemctl reboot").returncode in (0, SSH_FAILED)
        self._disconnect()
        self.wait_until(f"! grep {boot} /proc/sys/kernel/random/boot_id")
        self.wait_booted()

    def _disconnect(self) -> None:
        self._call(["ssh", *self._ssh_options, "-O", "exit", f"root@{self.address}"])

    def _call(self, words: list[str]) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [*self._enter, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True,
            timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        with self._log.open("a") as log:
            log.write(f"$ {words[-1]}\n{done.stdout}{done.stderr}")
        return done
