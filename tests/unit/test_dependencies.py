# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the dependencies of `pip install pyxdp-gossip` suffice to import every module."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import packages_distributions, requires

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

IMPORT_ALL = """
import importlib, pkgutil, sys
import pyxdp_gossip

hidden = set(sys.argv[1].split())

class Hide:
    def find_spec(self, name, path=None, target=None):
        if name in hidden:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Hide())
modules = pkgutil.walk_packages(pyxdp_gossip.__path__, "pyxdp_gossip.", lambda name: None)
names = [module.name for module in modules]
for name in names:
    of_extras = (".janitor", ".in_cluster", ".http3.connection", ".http3.server")
    needs_extra = ".kubernetes" in name or name.endswith(of_extras)
    if not needs_extra and not name.endswith(("__main__", "libxdp_build")):
        importlib.import_module(name)
print(len(names))
"""


def installed_with(name: str, found: set[str]) -> None:
    found.add(canonicalize_name(name))
    for line in requires(name) or ():
        requirement = Requirement(line)
        wanted = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
        if wanted and canonicalize_name(requirement.name) not in found:
            installed_with(requirement.name, found)


def test_every_module_is_imported_with_nothing_but_the_dependencies() -> None:
    found: set[str] = set()
    installed_with("pyxdp-gossip", found)
    hidden = [
        module
        for module, distributions in packages_distributions().items()
        if not found & {canonicalize_name(distribution) for distribution in distributions}
    ]
    assert "pytest" in hidden
    done = subprocess.run(
        [sys.executable, "-c", IMPORT_ALL, " ".join(hidden)], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 200
