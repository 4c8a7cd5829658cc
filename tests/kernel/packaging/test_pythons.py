# SPDX-License-Identifier: BSD-2-Clause
"""Tests the examples and the Debian package with each supported Python version.

The examples use a wheel that is installed outside the checkout. A single Debian package must run
with all versions.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from packages import deb
from pyxdp_gossip.popbox import Box
from tests.box.proxies.director import Director, keep_connections
from tests.kernel import nodes
from tests.kernel.example_programs import (
    LINK_EXAMPLES,
    QUEUES,
    run_unprivileged,
    serve_through_proxy,
)
from tests.kernel.namespaces import Namespace
from tests.kernel.packaging import source_distribution
from tests.kernel.xsk_link import make_pair
from tools.environment import for_downloads
from tools.paths import ROOT

hosts = nodes.hosts
sdist = source_distribution.sdist
VERSIONS = deb.PYTHONS


def interpreter(version: str) -> str | None:
    """Returns the interpreter of this version from PATH or pyenv, or None if there is none."""
    name, kept = f"python{version}", [""]
    if shutil.which("pyenv"):
        found = subprocess.run(["pyenv", "whence", name], capture_output=True, text=True)
        kept += found.stdout.split()
    for choice in kept if shutil.which(name) else ():
        environment = {**os.environ, **({"PYENV_VERSION": choice} if choice else {})}
        where = "import sys; print(sys.executable)"
        done = subprocess.run([name, "-c", where], capture_output=True, text=True, env=environment)
        if done.returncode == 0:
            return done.stdout.strip()
    return None


@pytest.fixture(scope="module", params=VERSIONS)
def installed(
    request: pytest.FixtureRequest, sdist: Path, tmp_path_factory: pytest.TempPathFactory
) -> str:
    """Returns the Python of a new environment that has the wheel and nothing of the checkout."""
    base = interpreter(request.param)
    if base is None:
        pytest.skip(f"no Python {request.param} on this machine")
    folder = tmp_path_factory.mktemp("environment")
    subprocess.run([base, "-m", "venv", folder], check=True)
    python = str(folder / "bin" / "python")
    pip = [python, "-m", "pip", "install", "-q", str(sdist), "pytest", "hypothesis", "numpy"]
    # Optimisation takes most of the build time, and other tests cover the optimised build.
    flags = {**for_downloads(), "XG_CFLAGS": "-O0 -fno-lto"}
    done = subprocess.run(pip, cwd=folder, capture_output=True, text=True, check=False, env=flags)
    assert done.returncode == 0, done.stderr[-2000:]
    return python


@pytest.mark.full
@pytest.mark.timeout(1800)  # Each Python version compiles its own wheel.
def test_examples_run_with_an_installed_wheel(
    installed: str, hosts: nodes.Pair, tmp_path: Path, netns: Callable[[str], Namespace]
) -> None:
    run_unprivileged(installed, tmp_path)
    for run in LINK_EXAMPLES:
        run(make_pair(netns, QUEUES), installed)
    serve_through_proxy(hosts, installed)
    with Box() as box, Director(box, python=installed) as director:
        keep_connections(director)


@pytest.mark.full
@pytest.mark.timeout(900)
def test_one_debian_package_runs_with_each_python(sdist: Path, tmp_path: Path) -> None:
    """A Debian upgrade that brings another Python version then does not remove the package."""
    flags = {**for_downloads(), "XG_STABLE_ABI": "1", "XG_CFLAGS": "-O0 -fno-lto"}
    pip = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", str(tmp_path), str(sdist)]
    subprocess.run(pip, cwd=tmp_path, check=True, env=flags)
    (built,) = tmp_path.glob("*-cp311-abi3-linux_x86_64.whl")
    wheel = built.rename(tmp_path / built.name.replace("linux", "manylinux_2_17"))
    deb.install(wheel, 17, "x86_64", tmp_path / "package")
    paths = [str(tmp_path / "package"), str(ROOT)]  # The checkout has the simulator.
    start = f"import sys; sys.path[:0] = {paths!r}; from tools.sim.__main__ import main; main()"
    pythons = [path for version in deb.PYTHONS if (path := interpreter(version))]
    assert len(pythons) > 1, "only one Python here"
    for python in pythons:
        subprocess.run([python, "-I", "-c", start, "--hosts", "3"], cwd="/", check=True)
