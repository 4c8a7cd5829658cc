# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parts of the VM harness that need no guest: test selection and errors."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from contextlib import closing

import pytest

from tests.kernel.cases import full
from tests.vm import guest_run, image
from tests.vm.guest_run import GuestRun
from tests.vm.machine import Machine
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


MESSAGES = [
    {"kind": "booted", "kernel": "6.1", "seconds": 1},
    {"kind": "report", "report": {"nodeid": "a", "outcome": "passed"}},
    {"kind": "finished", "nodeid": "a"},
    {"kind": "ended", "code": 0},
]


def sends(messages):
    return f"printf '%s\\n' {shlex.join(map(json.dumps, messages))}"


WORKS, ABORTS, HANGS = sends(MESSAGES), "echo Assertion >&2", "exec sleep 600"


@pytest.fixture
def emulate(monkeypatch, tmp_path):
    """Returns a function that replaces QEMU with a shell script for each boot."""

    def emulate(*scripts):
        boots = iter(scripts)

        def start(self, *_):
            self.console.write_text("the last line")
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            return subprocess.Popen(["sh", "-c", next(boots)], **pipes)

        monkeypatch.setattr(Machine, "_start", start)

    monkeypatch.setattr("tests.vm.machine.CACHE", tmp_path)
    monkeypatch.setattr(debian_packages, "parts", lambda _kernel: "parts")
    monkeypatch.setattr(image, "build", lambda _parts: [])
    return emulate


def only_report():
    with closing(GuestRun(["a"])) as run:
        [report] = run.reports("a")
    return report


@pytest.mark.parametrize(("aborts", "outcome"), [(1, "passed"), (2, "failed")])
def test_guest_is_booted_again_once_if_its_emulator_aborts(emulate, aborts, outcome):
    emulate(*[ABORTS] * aborts, WORKS)
    assert only_report()["outcome"] == outcome


def test_guest_is_booted_again_if_its_boot_hangs(emulate, monkeypatch):
    monkeypatch.setattr("tests.vm.machine.FIRST_BOOT_S", 0.1)
    emulate(HANGS, WORKS)
    assert only_report()["outcome"] == "passed"


def test_guest_that_hangs_after_its_boot_fails_the_test_with_its_console(emulate, monkeypatch):
    monkeypatch.setattr(guest_run, "SILENCE_S", 0.1)
    emulate(f"{sends(MESSAGES[:1])}; {HANGS}")
    report = only_report()
    assert report["longrepr"].startswith("the guest took more than")
    assert report["sections"] == [["the guest's console", "the last line"]]


def test_guest_that_ends_early_fails_the_test(emulate):
    emulate(sends([MESSAGES[0], MESSAGES[-1]]))
    assert only_report()["longrepr"] == "the guest ended before it ran this test"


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
