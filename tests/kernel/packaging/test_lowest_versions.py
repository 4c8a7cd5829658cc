# SPDX-License-Identifier: BSD-2-Clause
"""Tests the commands with the lowest version of each dependency that pyproject.toml allows.

Pip keeps an already installed version if it satisfies the requirement.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tools.environment import for_downloads
from tools.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.needs()]

EACH_HELP = """
import click, sys
from pyxdp_gossip.cli import COMMANDS, cli

assert click.__file__.startswith(sys.argv[1]), click.__file__
for name in COMMANDS:
    cli.main([name, "--help"], standalone_mode=False)
"""
SUITES = (
    "cli/test_cli_units",
    "cli/test_metrics_server",
    "agent/history/test_history",
    "gossip/test_sealing",
    "cli/test_top_page",
    "agent/kubernetes/test_controller",
)
"""The test modules that use click, prometheus-client, cryptography and lightkube the most."""


def lowest() -> list[str]:
    """Returns each dependency, also of the extra `kubernetes`, pinned to its lowest version."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = [*project["dependencies"], *project["optional-dependencies"]["kubernetes"]]
    assert all(">=" in requirement for requirement in required), required
    return [requirement.replace(">=", "==") for requirement in required]


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Installs the lowest versions, and returns an environment in which Python prefers them."""
    folder = tmp_path_factory.mktemp("lowest")
    install = ["-m", "pip", "install", "-q", "--only-binary=:all:", f"--target={folder}"]
    done = subprocess.run(
        [sys.executable, *install, *lowest()], capture_output=True, text=True, env=for_downloads()
    )
    assert done.returncode == 0, done.stderr
    return {**os.environ, "PYTHONPATH": f"{folder}:{ROOT}"}


def run(environment: dict[str, str], *words: str) -> None:
    done = subprocess.run(
        [sys.executable, *words],
        cwd=ROOT, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]


def test_every_command_starts(environment: dict[str, str]) -> None:
    run(environment, "-c", EACH_HELP, environment["PYTHONPATH"].partition(":")[0])


@pytest.mark.full
def test_unit_tests_pass_with_the_lowest_versions(environment: dict[str, str]) -> None:
    files = [str(Path("tests/unit", f"{name}.py")) for name in SUITES]
    run(environment, "-m", "pytest", "-q", "-p", "no:cacheprovider", *files)
