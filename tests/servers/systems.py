# SPDX-License-Identifier: BSD-2-Clause
"""Lists the tested systems, and the steps that each of them goes through."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.servers import steps
from tests.servers.disks import Disk
from tests.servers.pop import Pop

Step = Callable[[Pop, Path], None]

INSTALLATION: Final[tuple[Step, ...]] = (steps.control, steps.readme)
FIRST_DAY: Final = (*INSTALLATION, steps.removal)
OPERATION: Final = (*INSTALLATION, steps.restart, steps.upgrade, steps.reboot)
MODULES: Final = (steps.privileges, steps.reduced_unit, steps.late_module, steps.no_modules)
MAINTENANCE: Final = (steps.typo, steps.released_upgrade)
ALL_STEPS: Final = (
    *OPERATION, *MODULES, steps.removal, steps.container, steps.proxy_restart, *MAINTENANCE,
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class System:
    """A kind of server.

    Attributes:
        kernel: the index of its kernel in `disk.kernels()`.
    """

    title: str
    disk: Disk
    kernel: int = 0
    steps: tuple[Step, ...] = (*OPERATION, steps.removal)


TRIXIE: Final = Disk("trixie", extras=("podman", "crun"), has_backports=True)
# Each step takes minutes under emulation, so only the oldest system goes through all of them.
SYSTEMS: Final = {
    "bookworm": System(
        "Debian 12",
        Disk("bookworm"),
        steps=(*OPERATION, *MAINTENANCE, steps.proxy_restart, *MODULES, steps.removal),
    ),
    "trixie": System(
        "Debian 13",
        TRIXIE,
        steps=(*OPERATION, steps.proxy_restart, steps.late_module, steps.removal),
    ),
    "backports": System("Debian 13, backports", TRIXIE, kernel=-1),
    "container": System("Debian 13, container", TRIXIE, steps=(steps.control, steps.container)),
    "arm64": System(
        "Debian 12, arm64",
        Disk("bookworm", "arm64"),
        steps=(*INSTALLATION, steps.restart, steps.removal),
    ),
}
