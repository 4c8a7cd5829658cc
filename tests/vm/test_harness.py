# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parts of the VM harness that need no guest: apt sources, test selection and errors."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kernel.cases import full
from tests.vm import guest_run, image, xdp_tools
from tests.vm.guest_run import GuestRun
from tests.vm.machine import GuestError
from tools import debian_packages
from tools.debian_packages import BACKPORTS, NEWER, SERVERS, SUITE, CannotRunError
from tools.paths import ROOT

DEB822 = """\
# a mirror of ours
Types: deb
URIs: http://mirror.example/debian
Suites: bookworm bookworm-updates
Components: main
Trusted: yes
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg

Types: deb
URIs: http://mirror.example/debian-security
Suites: bookworm-security
Components: main

Types: deb
URIs: https://elsewhere.example/apt
Suites: stable
Components: main
"""
ONE_LINE = """\
deb [signed-by=/k.gpg trusted=yes] http://mirror.example/debian bookworm main contrib
deb http://mirror.example/debian-security bookworm-security main
deb https://elsewhere.example/apt stable main
# deb http://mirror.example/debian bookworm-backports main
deb-src http://mirror.example/debian bookworm main
"""


def test_apt_suite_comes_from_the_machines_own_mirror() -> None:
    main, added, source, security = debian_packages._stanzas(DEB822, "bookworm")
    assert "Suites: bookworm bookworm-updates" in main
    assert f"Suites: {SUITE} {BACKPORTS} {SERVERS}\n" in added
    assert "URIs: http://mirror.example/debian\n" in added
    assert "Signed-By: /usr/share/keyrings" in added
    assert f"Types: deb deb-src\nURIs: http://mirror.example/debian\nSuites: {NEWER}\n" in source
    assert "bookworm-security" in security
    assert "Trusted" not in main + added + source + security


def test_apt_sources_in_one_line_format_are_read() -> None:
    assert debian_packages._lines(ONE_LINE, "bookworm") == [
        "deb [signed-by=/k.gpg ] http://mirror.example/debian bookworm main contrib",
        f"deb [signed-by=/k.gpg ] http://mirror.example/debian {SUITE} main",
        f"deb [signed-by=/k.gpg ] http://mirror.example/debian {BACKPORTS} main",
        f"deb [signed-by=/k.gpg ] http://mirror.example/debian {SERVERS} main",
        f"deb [signed-by=/k.gpg ] http://mirror.example/debian {NEWER} main",
        f"deb-src [signed-by=/k.gpg ] http://mirror.example/debian {NEWER} main",
        "deb http://mirror.example/debian-security bookworm-security main",
    ]


def test_apt_sources_are_empty_on_another_distribution() -> None:
    assert debian_packages._stanzas(DEB822, "") == []
    assert debian_packages._lines(ONE_LINE, "noble") == []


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


def test_missing_apt_is_reported_in_one_line(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(debian_packages, "CACHE", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CannotRunError, match=r"there is no apt-get|the guest is x86_64"):
        debian_packages.parts()


def test_tools_built_for_another_checkout_are_built_again(tmp_path: Path) -> None:
    stamp = tmp_path / "xdp-tools.json"
    assert not xdp_tools._is_built_for(tmp_path, stamp)
    stamp.write_text(json.dumps({"source": "xdp-tools.tar.gz", "tree": str(tmp_path)}))
    assert xdp_tools._is_built_for(tmp_path, stamp)
    assert not xdp_tools._is_built_for(tmp_path / "copy", stamp)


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
