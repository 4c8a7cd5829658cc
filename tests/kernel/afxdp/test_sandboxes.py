# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a socket's error names what a restricted process lacks."""

import subprocess
import sys

import pytest

from pyxdp_gossip.afxdp.busy_poll import AF_XDP
from tests.kernel.unprivileged import run_without
from tests.kernel.xsk_link import FAR, make_pair
from tools.paths import ROOT

OPEN = """
import pyxdp_gossip as xg
try:
    xg.{}.close()
except xg.HostError as error:
    print(error)
"""
CALLS = {
    "UdpSocket": f"UdpSocket.open({FAR!r}, 7, address='10.9.0.7')",
    "XskSocket": f"XskSocket.open({FAR!r}, udp=7)",
}

pytestmark = pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)


@pytest.fixture
def namespace(netns):
    return make_pair(netns, queues=1).far


def test_missing_perfmon_is_named(namespace, call):
    [line] = namespace.run(run_without, "perfmon,sys_admin", OPEN.format(call)).splitlines()
    assert "lacks CAP_PERFMON" in line


def test_forbidden_address_family_is_named(namespace, call):
    sandbox = sys.executable, "-m", "tests.kernel.without_family", str(AF_XDP)
    command = *sandbox, sys.executable, "-c", OPEN.format(call)
    output = namespace.run(lambda: subprocess.check_output(command, cwd=ROOT, text=True))
    assert "RestrictAddressFamilies=" in output
