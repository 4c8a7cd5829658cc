# SPDX-License-Identifier: BSD-2-Clause
"""Boots a guest once for all its tests, and collects the reports of each test as they arrive."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any, Final

from tests.vm import image, xdp_tools
from tests.vm.machine import GuestError, Machine, hub_nics, real_nics
from tools import debian_packages
from tools.debian_packages import NICS, RELEASES, SUITE
from tools.needs import CannotRunError
from tools.paths import ROOT

PORT: Final = "/dev/ttyS1"
# The timeout of one test in the guest. It is long enough for a busy machine.
TEST_S: Final = 900
# A guest that sends no message for this long has hung, because it would have reported a timeout.
SILENCE_S: Final = TEST_S + 60
ARGUMENTS: Final = (
    "-m", "pytest", "-p", "no:cacheprovider", "-q", "--tb=short", "-o", f"timeout={TEST_S}",
    # The library warns of the limits of the emulated drivers, which many of these tests reach.
    "-o", "filterwarnings=error::pytest.PytestUnhandledThreadExceptionWarning",
)  # fmt: skip


class GuestRun:
    """One run of a guest. The guest boots when the first reports are requested."""

    def __init__(self, nodeids: list[str], kernel: str = SUITE) -> None:
        self._nodeids = nodeids
        self._kernel = kernel  # A key of debian_packages.KERNELS.
        self._nics = real_nics() if kernel == NICS else hub_nics()
        # The older kernels run with this machine's libxdp, and the newest with the newest libxdp.
        self._libraries = str(xdp_tools.LIBRARIES) if kernel not in RELEASES else ""
        self._machine: Machine | None = None
        self._reports: dict[str, list[dict[str, Any]]] = {nodeid: [] for nodeid in nodeids}
        self._finished: set[str] = set()
        self._broken = ""
        self._console_reported = False
        self._booted = ""
        self._versions = ""
        self._began = self._last_message_at = time.monotonic()

    @property
    def summary(self) -> str:
        """A line with the guest's versions and its run time."""
        took = self._last_message_at - self._began
        return f"{self._versions or 'none'}{self._booted}; {took:.0f} s"

    def _start(self) -> Machine:
        parts = debian_packages.parts(self._kernel)
        self._versions = str(parts)
        job = {
            "arguments": [*ARGUMENTS, *self._nodeids],
            "folder": str(ROOT),
            "environment": {
                "XG_GUEST_PORT": PORT,
                "HOME": "/root",
                "PYTEST_PLUGINS": "",
                "LD_LIBRARY_PATH": self._libraries,
            },
        }
        return Machine(parts, image.build(parts), job, self._nics, name=f"console-{self._kernel}")

    def reports(self, nodeid: str) -> list[dict[str, Any]]:
        """Returns all reports of a test, and a failure report if the guest could not finish it."""
        try:
            while nodeid not in self._finished and not self._broken:
                self._machine = self._machine or self._start()
                self._on_message(self._machine.receive(SILENCE_S))
        except (CannotRunError, GuestError) as error:
            self._broken = str(error)
        found = self._reports[nodeid]
        if self._broken and nodeid not in self._finished:
            found = [*found, self._failure(nodeid)]
        return found

    def _on_message(self, message: dict[str, Any]) -> None:
        kind, self._last_message_at = message["kind"], time.monotonic()
        if kind == "booted":
            self._booted = f"; Linux {message['kernel']}, booted in {message['seconds']:.0f} s"
        elif kind == "report":
            self._reports.setdefault(message["report"]["nodeid"], []).append(message["report"])
        elif kind == "finished":
            self._finished.add(message["nodeid"])
        elif kind == "broken":
            raise GuestError(message["why"])
        elif kind == "ended":
            raise GuestError("the guest ended before it ran this test")

    def _failure(self, nodeid: str) -> dict[str, Any]:
        lines = "" if self._console_reported or not self._machine else self._machine.last_lines()
        self._console_reported = True
        sections = [["the guest's console", lines]] if lines else []
        return {
            "$report_type": "TestReport", "nodeid": nodeid, "location": [nodeid, 0, nodeid],
            "keywords": {}, "outcome": "failed", "longrepr": self._broken, "when": "call",
            "sections": sections, "user_properties": [], "duration": 0.0, "start": 0.0, "stop": 0.0,
        }  # fmt: skip

    def close(self) -> None:
        """Lets the guest shut down if all its tests have finished, and then kills QEMU."""
        if self._machine is None:
            return
        with suppress(GuestError):
            if not self._broken and self._finished >= set(self._nodeids):
                while True:
                    self._on_message(self._machine.receive(SILENCE_S))
        self._broken = "the guest has been closed"
        self._machine.close()
