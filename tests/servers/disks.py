# SPDX-License-Identifier: BSD-2-Clause
"""Installs Debian on a disk image: its own kernels and initramfs, systemd, SSH and nginx."""

from __future__ import annotations

import hashlib
import re
import shlex
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tools.debian_packages import mirror
from tools.locks import locked
from tools.needs import CannotRunError
from tools.paths import ROOT

WORK: Final = ROOT / "build" / "servers"
FILES: Final = Path(__file__).with_name("files")
PACKAGES: Final = (
    "systemd-sysv", "udev", "dbus", "kmod", "zstd", "iproute2", "ethtool", "procps", "nftables",
    "openssh-server", "nginx-light", "python3",
)  # fmt: skip
INSTALL_TIMEOUT_S: Final = 3600
# Under user-mode emulation, an initramfs with all drivers takes more than half an hour to build.
FEW_DRIVERS: Final = (
    'cd "$1"; mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d;'
    "echo MODULES=list > etc/initramfs-tools/conf.d/few;"
    "printf '%s\\n' virtio_pci virtio_blk ext4 > usr/share/initramfs-tools/modules.d/few"
)
# The ELF header of an arm64 program, its mask, and the emulator (binfmt_misc in the kernel's admin
# guide). With the flag F, the kernel opens the emulator at once, so it also works in a chroot.
ARM64_FORMAT: Final = (
    r":M::\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00"
    r":\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff"
    r":/usr/bin/qemu-aarch64-static:F"
)
# Runs a command while the kernel can execute arm64 programs.
WITH_ARM64: Final = (
    "unshare", "--mount", "sh", "-ec",
    f"""formats=/proc/sys/fs/binfmt_misc
    mount -t binfmt_misc none $formats
    printf %s ':pyxdp-gossip-'$$'{ARM64_FORMAT}' > $formats/register
    trap "echo -1 > $formats/pyxdp-gossip-$$" EXIT
    "$@" """,
    "sh",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Disk:
    """One Debian installation. It is built once, and the servers never write to it.

    Attributes:
        extras: further packages.
        has_backports: whether the newest kernel of the suite's backports is installed too.
    """

    suite: str
    architecture: str = "amd64"
    extras: tuple[str, ...] = ()
    has_backports: bool = False

    @property
    def folder(self) -> Path:
        """The folder with the image. Its name changes with everything that goes into the image."""
        texts = [path.read_text() for path in (FILES / "set-up.sh", FILES / "nginx.conf")]
        digest = hashlib.sha256(repr((self, PACKAGES, texts)).encode()).hexdigest()
        return WORK / f"{self.suite}-{self.architecture}-{digest[:8]}"

    @property
    def image(self) -> Path:
        """The root file system."""
        return self.folder / "disk"

    @property
    def ssh_key(self) -> Path:
        """The private key with which root logs in, from the test and from the other servers."""
        return self.folder / "key"

    def kernels(self) -> list[str]:
        """Returns the releases of the installed kernels, oldest first."""
        releases = [path.name.removeprefix("vmlinuz-") for path in self.folder.glob("vmlinuz-*")]
        return sorted(releases, key=lambda name: list(map(int, re.findall(r"\d+", name))))

    def build(self) -> None:
        """Builds the image, unless it exists.

        Raises:
            CannotRunError: the installation failed.
        """
        with locked(WORK / f"{self.suite}-{self.architecture}"):
            if not self.image.exists():
                self._install()

    def _install(self) -> None:
        print(f"installing Debian {self.suite} for {self.architecture} on a disk", flush=True)
        for old in WORK.glob(f"{self.suite}-{self.architecture}-*"):
            shutil.rmtree(old)
        self.folder.mkdir(parents=True)
        root = self.folder / "root"
        self._run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self.ssh_key))
        self._run(*(WITH_ARM64 if self.architecture == "arm64" else ()), *self._bootstrap(root))
        for path in (*root.glob("boot/vmlinuz-*"), *root.glob("boot/initrd.img-*")):
            shutil.copy(path, self.folder)
        make_image(root, self.image)
        shutil.rmtree(root)

    def _bootstrap(self, root: Path) -> list[str]:
        kernel = f"linux-image-{self.architecture}"
        suites = [self.suite, *[f"{self.suite}-backports"] * self.has_backports]
        hooks = [
            shlex.join(["copy-in", str(FILES), str(self.ssh_key), f"{self.ssh_key}.pub", "/root"]),
            'chroot "$1" sh /root/files/set-up.sh',
        ]
        if self.has_backports:
            hooks.insert(
                0,
                'APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -y -o DPkg::Chroot-Directory="$1" '
                f"install -t {suites[-1]} {kernel}",
            )
        return [
            "mmdebstrap", "--variant=minbase", f"--architectures={self.architecture}",
            "--skip=check/qemu", '--aptopt=Acquire::Check-Valid-Until "false"',
            "--dpkgopt=force-unsafe-io",
            f"--include={','.join((kernel, *PACKAGES, *self.extras))}",
            *[f"--setup-hook={FEW_DRIVERS}"] * (self.architecture == "arm64"),
            *(f"--customize-hook={hook}" for hook in hooks),
            self.suite, str(root), *(f"deb {mirror()} {suite} main" for suite in suites),
        ]  # fmt: skip

    def _run(self, *words: str) -> None:
        log = self.folder / "install.log"
        with log.open("a") as file:
            done = subprocess.run(
                words, stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT,
                timeout=INSTALL_TIMEOUT_S, check=False,
            )  # fmt: skip
        if done.returncode:
            raise CannotRunError(f"Debian {self.suite} was not installed: see {log}")


def make_image(root: Path, image: Path) -> None:
    """Writes a sparse ext4 image with the files below `root`."""
    unfinished = image.with_suffix(".new")
    unfinished.touch()
    subprocess.run(["mkfs.ext4", "-q", "-F", "-d", str(root), str(unfinished), "4G"], check=True)
    unfinished.replace(image)
