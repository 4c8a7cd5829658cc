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

FIRST_DAY: Final[tuple[Step, ...]] = (steps.control, steps.readme)
WITH_PACKAGE: Final[tuple[Step, ...]] = (
    *FIRST_DAY, steps.privileges, steps.restart, steps.upgrade, steps.reboot, steps.released_unit,
    steps.late_module, steps.no_modules, steps.removal,
)  # fmt: skip
# The other steps do not depend on the processor, and its emulation is slower still.
ON_ARM64: Final = (*FIRST_DAY, steps.restart, steps.removal)
ALL_STEPS: Final = (*WITH_PACKAGE, steps.container)


@dataclass(frozen=True, slots=True)
class System:
    """A kind of server.

    Attributes:
        kernel: the index of its kernel in `disk.kernels()`.
    """

    title: str
    disk: Disk
    kernel: int = 0
    steps: tuple[Step, ...] = WITH_PACKAGE


TRIXIE: Final = Disk("trixie", extras=("podman", "crun"), has_backports=True)
SYSTEMS: Final = {
    "bookworm": System("Debian 12", Disk("bookworm")),
    "trixie": System("Debian 13", TRIXIE),
    "backports": System("Debian 13, backports", TRIXIE, kernel=-1),
    "container": System("Debian 13, container", TRIXIE, steps=(steps.control, steps.container)),
    "arm64": System("Debian 12, arm64", Disk("bookworm", "arm64"), steps=ON_ARM64),
}
