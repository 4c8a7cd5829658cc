# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a failed load names its reason, and that `doctor` fails where the agent would."""

from __future__ import annotations

import os
import re

import pytest

from pyxdp_gossip.errors import KernelError
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests.kernel.agent_host import AgentHost
from tests.kernel.host_commands import lines
from tests.kernel.unprivileged import run_without

pytestmark = pytest.mark.slow

LOAD = """
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.errors import KernelError
try:
    BpfObject("redirect", max_entries={"sessions4": 2, "sessions6": 2})
except KernelError as error:
    print(error)
"""
NEEDED = "cap_net_admin cap_net_raw cap_perfmon cap_bpf"


def test_verifiers_reason_is_in_the_one_line() -> None:
    """The load needs its own process, because libbpf caches its feature probes per process.

    Without CAP_PERFMON, libbpf finds no bpf_probe_read_kernel(), and replaces that helper in all
    programs that it loads later (kernel_supports() and bpf_object__sanitize_prog() in libbpf.c).
    """
    [line] = run_without("perfmon,sys_admin", LOAD).splitlines()
    assert re.search(r"verifier refused xg_\w+: \S", line), line
    assert "processed " not in line
    assert "lacks CAP_PERFMON" in line
    assert "lockdown" not in line


def test_libbpfs_first_reason_is_in_the_one_line() -> None:
    with pytest.raises(KernelError, match="libbpf: map 'xsks': failed to create") as caught:
        BpfObject("xsk_all", max_entries={"xsks": 0})
    assert "CAP_PERFMON" not in str(caught.value)


@pytest.mark.parametrize(
    ("unit", "state"), [(NEEDED, "ok"), (NEEDED.replace("cap_perfmon", ""), "problem")]
)
def test_doctor_loads_with_the_installed_units_capabilities(
    lone_agent: AgentHost, unit: str, state: str
) -> None:
    systemctl = lone_agent.folder / "systemctl"
    systemctl.write_text(f"#!/bin/sh\necho LoadState=loaded; echo CapabilityBoundingSet={unit}\n")
    systemctl.chmod(0o755)
    through = ("env", f"PATH={lone_agent.folder}:{os.environ['PATH']}")
    [line] = lines(lone_agent, "BPF programs", state, through=through)
    assert "pyxdp-gossip.service" in line
    assert ("verifier refused" in line) == (state == "problem")
    assert lone_agent.attached() == []
