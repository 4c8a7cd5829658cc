# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.systems` builds the last commit on several Debian releases.

On each release, it runs the README's commands on a minimal system, compiles with warnings as
errors, and installs the built wheel on a system without a compiler. The results are written to
tests/systems/systems.md. All systems run on this machine's kernel; tests/servers boots theirs.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from pyxdp_gossip.release import RELEASE
from tests.systems import page
from tests.systems.tree import FailedError, Tree
from tools.paths import ROOT

WORK: Final = ROOT / "build" / "systems"
APT: Final = "apt-get install -y --no-install-recommends"
# A build takes a few minutes. This limit only ends one that hangs, also on a busy machine.
BUILD_TIMEOUT_S: Final = 3600
WITH_FRR: Final = ("trixie", "testing")
DEMO: Final = "demo --hosts 3 --connections 60 --changes 4"
SOURCE: Final = "/srv/pyxdp-gossip.git"
COMMANDS: Final = """
for command in $($program --help | awk '/^Commands/ {on = 1} on && /^  [a-z]/ {print $1}'); do
	$program $command --help > /dev/null
done
"""
FIRST_STEPS: Final = """
$program config example > /tmp/pop.toml
$program keygen --add /tmp/gossip.key
.venv/bin/python -c 'from scapy.all import *
ethernet = Ether(dst="02:00:00:00:00:01")
wrpcap("/tmp/in.pcap", ethernet/IP(dst="198.51.100.1")/TCP(dport=443, flags="A"))'
$program replay --config /tmp/pop.toml /tmp/in.pcap /tmp/out.pcap
ip link set lo up
"""
VERSIONS: Final = """
gcc -dumpfullversion
clang --version | sed -n 's/.*clang version \\([0-9.]*\\).*/\\1/p'
python3 -c 'import platform; print(platform.python_version())'
dpkg-query -W -f '${source:Upstream-Version}\\n' libbpf-dev libxdp-dev
"""


def set_up(tree: Tree, facts: dict[str, str]) -> None:
    """Runs the README's setup with warnings as errors, and records the versions of the tools."""
    tree.run(f"{APT} make git")
    subprocess.run(["git", "clone", "-q", "--bare", str(ROOT), f"{tree.place}{SOURCE}"], check=True)
    tree.run("git config --global safe.directory '*'; cd /root; git clone " + SOURCE)
    tree.run("cd /root/pyxdp-gossip; XG_CFLAGS=-Werror make setup", BUILD_TIMEOUT_S)
    names = ("gcc", "clang", "python", "libbpf", "libxdp")
    facts |= zip(names, tree.run(VERSIONS).split(), strict=True)


def demo(tree: Tree, _: dict[str, str]) -> None:
    """Runs FIRST_STEPS and the demo from the checkout."""
    tree.run(
        f"cd /root/pyxdp-gossip; program=.venv/bin/pyxdp-gossip; {FIRST_STEPS} $program {DEMO}"
    )


def clang(tree: Tree, _: dict[str, str]) -> None:
    """Builds with clang instead of gcc, also with warnings as errors, and runs the simulator."""
    tree.run(
        "cd /root/pyxdp-gossip; CC=clang XG_CFLAGS=-Werror .venv/bin/pip -q install --no-deps "
        "--no-build-isolation --target /root/by-clang .; cd /root/by-clang;"
        "PYTHONPATH=/root/pyxdp-gossip /root/pyxdp-gossip/.venv/bin/python -m tools.sim --hosts 3",
        BUILD_TIMEOUT_S,
    )


def examples(tree: Tree, _: dict[str, str]) -> None:
    """Runs the library's examples with this system's Python and an installed wheel."""
    tree.run(
        f"{APT} procps; cd /root/pyxdp-gossip; ip link set lo up;"
        ".venv/bin/python -m pytest tests/kernel/packaging/test_pythons.py -k examples |"
        "tee -a /dev/stderr | grep '1 passed'",
        BUILD_TIMEOUT_S,
    )


def frr(tree: Tree) -> None:
    """Tests the FRR example. The FRR version in Debian 12 is too old for it."""
    tree.run(
        f"{APT} frr; cd /root/pyxdp-gossip; make test-setup;"
        ".venv/bin/python -m pytest tests/box/network/test_bgp_frr.py | tee -a /dev/stderr |"
        "grep '1 passed'"
    )


def from_git(tree: Tree, _: dict[str, str]) -> None:
    """Installs with pip from the git repository, and runs the commands outside any checkout."""
    tree.run(
        f"cd /; python3 -m venv /root/by-git; /root/by-git/bin/pip -q install git+file://{SOURCE};"
        f"program=/root/by-git/bin/pyxdp-gossip; {COMMANDS} ip link set lo up; $program {DEMO}",
        BUILD_TIMEOUT_S,
    )


def packages(tree: Tree, other: Tree) -> None:
    """Builds the packages, and copies them to a system without a compiler, libxdp or the source."""
    tree.run("cd /root/pyxdp-gossip; make deb PYTHONS=python3", BUILD_TIMEOUT_S)
    shutil.copytree(tree.place / "root/pyxdp-gossip/dist", other.place / "packages")
    other.run(f"{APT} python3-venv iproute2 procps util-linux nginx-light ethtool")


def wheel(tree: Tree, _: dict[str, str]) -> None:
    """Installs the wheel in a new virtual environment, and runs each --help and the demo."""
    tree.run(
        "! command -v gcc clang; cd /; python3 -m venv /root/by-wheel; cd /root/by-wheel/bin;"
        f"./pip -q install /packages/*.whl; program=$PWD/pyxdp-gossip; {COMMANDS}"
        f"ip link set lo up; $program {DEMO}"
    )


def examine(suite: str) -> dict[str, str]:
    """Tests one Debian release, and returns its table row: the versions and each step's result."""
    place = WORK / suite
    shutil.rmtree(place, ignore_errors=True)
    facts = {"system": suite, "version": RELEASE}
    log = WORK / f"{suite}.log"
    WORK.mkdir(parents=True, exist_ok=True)
    log.write_text("")
    base = Tree.make(suite, place / "base", log)
    facts["release"] = (base.place / "etc/debian_version").read_text().strip()
    builder, other = base.copy("builder"), base.copy("other")

    def part(name: str, step: Callable[[], None]) -> bool:
        try:
            step()
            facts[name] = "good"
        except (FailedError, subprocess.TimeoutExpired) as error:
            print(f"{suite}: {name}: {error}", file=sys.stderr)
            facts[name] = "**failed**"
        print(f"{suite}: {name}: {facts[name]}", flush=True)
        return facts[name] == "good"

    if part("set-up", lambda: set_up(builder, facts)):
        part("demo", lambda: demo(builder, facts))
        part("by clang", lambda: clang(builder, facts))
        part("examples", lambda: examples(builder, facts))
        if suite in WITH_FRR:
            part("frr", lambda: frr(builder))
        part("from git", lambda: from_git(builder, facts))
        if part("packages", lambda: packages(builder, other)):
            part("wheel", lambda: wheel(other, facts))
    shutil.rmtree(place)
    return facts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="bookworm,trixie,testing", help="suites between commas")
    suites = parser.parse_args().only.split(",")
    if os.geteuid():
        sys.exit("make test-systems needs root")
    failed = False
    for suite in suites:
        row = examine(suite)
        page.write([row])  # An interrupted run keeps the rows of the systems that it finished.
        failed |= "**failed**" in row.values()
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
