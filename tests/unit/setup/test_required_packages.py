# SPDX-License-Identifier: BSD-2-Clause
"""Tests which packages the targets of `make` require, also where it cannot install them."""

import os
import shutil
import subprocess

import pytest

from tools.paths import ROOT


def require(folder, tools, *packages):
    """Runs require.sh with these shell scripts, by name, in place of /usr/bin."""
    for name, script in tools.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    command = ["/bin/sh", ROOT / "packages/require.sh", *packages]
    done = subprocess.run(command, env={"PATH": str(folder)}, capture_output=True, text=True)
    return done.returncode, done.stderr


def test_without_apt_packages_are_named_until_their_tools_are_there(tmp_path):
    packages = "libxdp-dev", "nghttp2-client"
    status, message = require(tmp_path, {"cc": "exit 1"}, *packages)
    assert status == 2
    assert message.endswith(": libxdp-devel nghttp2\n")
    assert require(tmp_path, {"cc": "", "h2load": ""}, *packages) == (0, "")


def test_user_without_sudo_gets_the_command_for_root(tmp_path):
    tools = {
        "apt-get": "",
        "dpkg-query": '[ "$3" = gcc ] && echo install ok installed',
        "grep": f'{shutil.which("grep")} "$@"',
        "id": "echo 1000",
        "sudo": "exit 1",
    }
    assert require(tmp_path, tools, "gcc") == (0, "")
    status, message = require(tmp_path, tools, "gcc", "clang")
    assert status == 2
    assert message.endswith(": apt-get install clang\n")


@pytest.mark.parametrize(
    ("target", "unwanted"),
    [("wheel", ["nginx"]), ("test", ["tests.vm", "udp_programs", "released", "mmdebstrap"])],
)
def test_target_sets_up_only_what_it_needs(target, unwanted):
    command, environment = ["make", "--dry-run", target, "SUDO="], {"PATH": os.environ["PATH"]}
    planned = subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
    assert "libxdp-dev" in planned
    assert [word for word in unwanted if word in planned] == []
