# SPDX-License-Identifier: BSD-2-Clause
"""Runs apt with its own sources, lists and downloads, so that the machine's stay unchanged.

The sources are those of the machine's distribution, and one further suite from the same mirror.
apt itself reads the machine's sources, and each Release file names its origin. So no third party's
archive is taken for the mirror, and none that fails is an error. Nothing here needs root.
"""

from __future__ import annotations

import platform
import re
import subprocess
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from tools import needs
from tools.environment import for_downloads
from tools.needs import CannotRunError

TIMEOUT_S: Final = 900
KEYRINGS: Final = {
    "Debian": "/usr/share/keyrings/debian-archive-keyring.gpg",
    "Ubuntu": "/usr/share/keyrings/ubuntu-archive-keyring.gpg",
}
"""Maps the origin in a distribution's Release files to the keys that must have signed them."""
# The hooks are cleared, because they would change the machine's own caches. Only root may take
# the lock of dpkg, which is never run.
CONFIGURATION: Final = """
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Get::AllowUnauthenticated "false";
APT::Get::List-Cleanup "false";
APT::Sandbox::User "root";
Acquire::AllowInsecureRepositories "false";
Acquire::Languages "none";
Debug::NoLocking "true";
Dir::Cache "{folder}";
Dir::Cache::archives "{folder}/archives";
Dir::State::lists "{folder}/lists";
"""
OWN_SOURCES: Final = """
Dir::Etc::sourcelist "{folder}/sources.list";
Dir::Etc::sourceparts "/dev/null";
Dir::Etc::preferences "{folder}/preferences";
Dir::Etc::preferencesparts "/dev/null";
"""
LOW_PRIORITY: Final = "Package: *\nPin: release n={}\nPin-Priority: 50\n"


class Source(NamedTuple):
    """One component of one suite, with the fields of `apt-get indextargets`."""

    origin: str
    codename: str
    repo_uri: str
    release: str
    component: str

    def line(self, kind: str = "deb") -> str:
        """Returns the source in the format of sources.list(5)."""
        where = f"{self.repo_uri} {self.release} {self.component}"
        return f"{kind} [signed-by={KEYRINGS[self.origin]}] {where}\n"


def codename() -> str:
    """Returns the name of this machine's suite, such as "bookworm"."""
    release = platform.freedesktop_os_release()
    return release.get("UBUNTU_CODENAME") or release.get("VERSION_CODENAME", "")


class Apt:
    """An apt whose state is in `folder`. It downloads into the folder `archives` there."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.archives = folder / "archives"

    @cached_property
    def _sources(self) -> list[Source]:
        """The distribution's own sources for this machine's suite and its updates."""
        needs.require("apt")
        self._configure(CONFIGURATION)
        with suppress(CannotRunError):
            self.get("-o", "Acquire::Retries=0", "update")
        fields = "\t".join(f"$({name.upper()})" for name in Source._fields)
        lines = self.get("indextargets", "--format", fields, "Identifier: Packages").splitlines()
        found = dict.fromkeys(Source(*line.split("\t")) for line in lines)
        return [
            source
            for source in found
            if source.origin in KEYRINGS and codename() in source.codename
        ]

    @property
    def mirror(self) -> Source:
        """The source of the main component of this machine's suite."""
        for source in self._sources:
            if (source.codename, source.component) == (codename(), "main"):
                return source
        raise CannotRunError(f"no mirror of the suite {codename()} replies; try `apt-get update`")

    def update(self, suite: str = "", kind: str = "deb") -> None:
        """Downloads the lists of the machine's suite, and of another that is used only by name."""
        suite = suite or codename()
        lines = [source.line() for source in self._sources]
        lines.append(self.mirror._replace(release=suite).line(kind))
        (self._folder / "sources.list").write_text("".join(dict.fromkeys(lines)))
        pin = "" if suite == codename() else LOW_PRIORITY.format(suite)
        (self._folder / "preferences").write_text(pin)
        self._configure(CONFIGURATION + OWN_SOURCES)
        self.get("--error-on=any", "update")

    def get(self, *words: str) -> str:
        """Runs apt-get, and returns its output."""
        return self._run("apt-get", "-q", *words)

    def show(self, package: str) -> str:
        """Returns the control fields of the version that apt would download."""
        return self._run("apt-cache", "--no-all-versions", "show", package)

    def _configure(self, text: str) -> None:
        (self._folder / "lists/partial").mkdir(parents=True, exist_ok=True)
        (self._folder / "apt.conf").write_text(text.format(folder=self._folder))

    def _run(self, program: str, *words: str) -> str:
        (self.archives / "partial").mkdir(parents=True, exist_ok=True)
        return run(program, "-c", str(self._folder / "apt.conf"), *words, cwd=self.archives)


def run(*words: str, cwd: Path | None = None) -> str:
    """Runs a command, and returns its output.

    Raises:
        CannotRunError: the command failed. The message quotes apt's first error, or the last line.
    """
    try:
        done = subprocess.run(
            words, cwd=cwd, capture_output=True, text=True, check=False, timeout=TIMEOUT_S,
            env={**for_downloads(), "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"},
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotRunError(f"{words[0]} {words[-1]}: {error}") from None
    if done.returncode:
        errors = re.findall(r"^E: (.*)$", done.stderr, re.MULTILINE)
        [reason, *_] = errors or done.stderr.strip().splitlines()[-1:] or ["failed"]
        raise CannotRunError(f"{words[0]} {words[-1]}: {reason}")
    return done.stdout
