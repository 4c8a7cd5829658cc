# SPDX-License-Identifier: BSD-2-Clause
"""Tests that each commit's version is newer than its predecessor's, for both pip and apt."""

from __future__ import annotations

import itertools
import os
import subprocess
from pathlib import Path

import pytest
import yaml
from packaging.version import Version

from packages.version import version_of
from pyxdp_gossip.release import RELEASE
from tools.paths import ROOT

DATES = ("2026-12-21T23:59:59+01:00", "2026-12-21T23:00:00+00:00", "2026-12-21T23:00:00+00:00")


@pytest.mark.needs("apt")
def test_the_version_grows_with_each_commit(tmp_path: Path) -> None:
    def git(*words: str, date: str = DATES[0]) -> None:
        who = {f"GIT_{role}_{what}": "a@b" for role in ("AUTHOR", "COMMITTER")
               for what in ("NAME", "EMAIL")}  # fmt: skip
        environment = {"PATH": "/usr/bin:/bin", "GIT_COMMITTER_DATE": date, **who}
        subprocess.run(["git", "-C", str(tmp_path), *words], check=True, env=environment)

    assert version_of(tmp_path, "0.1.0") == "0.1.0"
    git("init", "-q")
    found = ["0.1.0"]
    for date in DATES:
        git("commit", "-q", "--allow-empty", "-m", "one", date=date)
        found.append(version_of(tmp_path, "0.1.0"))
    found.append("0.1.1")
    assert found[1].startswith("0.1.0.post20261221225959+1.g")
    for before, after in itertools.pairwise(found):
        assert Version(before) < Version(after)
        # Packages for a single Python version have this suffix.
        for newer in (after, f"{after}+py3.11"):
            older = f"{before}+py3.11"
            subprocess.run(["dpkg", "--compare-versions", older, "lt", newer], check=True)


def test_chart_manifest_and_changelog_name_this_release() -> None:
    chart = yaml.safe_load((ROOT / "charts/pyxdp-gossip/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RELEASE
    assert f'/version: "{RELEASE}"' in (ROOT / "charts/pyxdp-gossip.yaml").read_text()
    assert f"\n## {RELEASE} (" in (ROOT / "CHANGELOG.md").read_text()


def test_release_is_refused_for_the_tag_of_another_version() -> None:
    command = ["make", "--dry-run", "release", "TAG=v0.0.1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 2
    assert f"has the version {RELEASE}" in done.stderr


def test_workflow_publishes_only_this_releases_notes(tmp_path: Path) -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    commands = [step.get("run", "") for step in workflow["jobs"]["release"]["steps"]]
    # This function stands in for GitHub's client, and prints the file that it would publish.
    script = ['gh() { while [ "$1" != --notes-file ]; do shift; done; cat "$2"; }']
    script += [command for command in commands if "notes" in command]
    environment = {"PATH": os.environ["PATH"], "RUNNER_TEMP": str(tmp_path)}
    argv = ["sh", "-ec", "\n".join(script)]
    notes = subprocess.check_output(argv, cwd=ROOT, env=environment, text=True)
    sections = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    [own] = [section for section in sections if section.startswith(f"{RELEASE} (")]
    assert notes.strip() == own.partition("\n")[2].strip()


def test_release_without_a_section_gets_no_notes() -> None:
    command = ["make", "-s", "release-notes", "RELEASE=0.0.1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 2
    assert "no section for 0.0.1" in done.stderr
