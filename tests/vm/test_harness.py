# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parts of the VM harness that need no guest: test selection and errors."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.kernel.cases import full
from tests.vm import guest_run, image
from tests.vm.guest_run import GuestRun
from tests.vm.machine import GuestError
from tools import debian_packages, needs, udp_programs
from tools.needs import CannotRunError
from tools.paths import ROOT


def test_unsupported_machine_fails_each_test_with_the_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_: str) -> None:
        raise CannotRunError("the guest is x86_64, and this machine is not")

    monkeypatch.setattr(debian_packages, "parts", refuse)
    run = GuestRun(["a", "b"])
    for nodeid in ("a", "b"):
        [report] = run.reports(nodeid)
        assert report["outcome"] == "failed"
        assert report["longrepr"] == "the guest is x86_64, and this machine is not"
    run.close()


@pytest.mark.parametrize(("deaths", "outcome"), [(1, "passed"), (2, "failed")])
def test_guest_is_booted_again_once_if_its_emulator_aborts(
    monkeypatch: pytest.MonkeyPatch, deaths: int, outcome: str
) -> None:
    boots = iter(range(deaths + 1))

    class Emulator:
        def __init__(self, *_: object) -> None:
            self.dies = next(boots) < deaths

        def messages(self, _limit_s: float) -> Iterator[dict[str, Any]]:
            if self.dies:
                raise GuestError("it died")
            yield {"kind": "booted", "kernel": "6.1", "seconds": 1}
            yield {"kind": "report", "report": {"nodeid": "a", "outcome": "passed"}}
            yield {"kind": "finished", "nodeid": "a"}

        def last_lines(self) -> str:
            return ""

        def close(self) -> None:
            """Does nothing, because the fake starts no process."""

    monkeypatch.setattr(guest_run, "Machine", Emulator)
    monkeypatch.setattr(debian_packages, "parts", lambda _kernel: "parts")
    monkeypatch.setattr(image, "build", lambda _parts: [])
    run = GuestRun(["a"])
    assert [report["outcome"] for report in run.reports("a")] == [outcome]
    run.close()


@pytest.mark.parametrize(
    ("system", "machine", "apt"),
    [("ubuntu", "x86_64", "apt-get"), ("debian", "aarch64", "apt-get"), ("debian", "x86_64", None)],
)
def test_machine_without_debians_suites_downloads_nothing(monkeypatch, system, machine, apt):
    monkeypatch.delenv("ZEROCOPY", raising=False)
    monkeypatch.setattr(needs, "_probe", needs._probe.__wrapped__)
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": system})
    monkeypatch.setattr("platform.machine", lambda: machine)
    monkeypatch.setattr("shutil.which", lambda _: apt)
    for fetch in (debian_packages.parts, udp_programs.wireguard, udp_programs.envoy):
        with pytest.raises(needs.MissingError, match="use Debian with apt on x86-64"):
            fetch()


@pytest.mark.parametrize("choice", ["off", full("core")])
def test_skipped_guest_tests_are_reported_in_the_summary(choice: str) -> None:
    words = [sys.executable, "-m", "pytest", "--collect-only", "-q", "tests/vm/guest"]
    environment = {**os.environ, "ZEROCOPY": choice}
    done = subprocess.run(
        words, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    if choice == "off":
        assert "tests of the guest with true zero-copy were LEFT OUT" in done.stdout
        assert "test_zero_copy.py::" not in done.stdout
    else:
        assert "more tests run with `make test-zerocopy`" in done.stdout
        assert "test_zero_copy.py::" in done.stdout
        assert "test_netem.py::" not in done.stdout
