# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent that cannot start prints one line, exits with 2, and attaches nothing."""

from __future__ import annotations

import errno
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kernel.agent_host import DEVICE, AgentHost, agent_host
from tests.kernel.cases import full
from tests.kernel.namespaces import Namespace
from tests.kernel.others_program import pass_all
from tests.kernel.unprivileged import WITHOUT_PRIVILEGES
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

MakeNamespace = Callable[[str], Namespace]

# Runs a command as `nobody`, whose only capability is to read any file. That is needed because the
# interpreter may be installed below /root.
NOBODY = (
    "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups",
    "--inh-caps=-all,+dac_read_search", "--ambient-caps=-all,+dac_read_search",
)  # fmt: skip

# This script simulates a kernel without BPF: a seccomp filter makes bpf() fail with the given
# errno.
WITHOUT_BPF = """
import ctypes, os, platform, struct, sys
NUMBER = {"x86_64": 321, "aarch64": 280}[platform.machine()]
LOAD, EQUAL, RETURN, ERRNO, ALLOW = 0x20, 0x15, 0x06, 0x00050000, 0x7FFF0000
rules = [(LOAD, 0, 0, 0), (EQUAL, 0, 1, NUMBER), (RETURN, 0, 0, ERRNO | int(sys.argv[1])),
         (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
program = ctypes.create_string_buffer(struct.pack("@HP", len(rules), ctypes.addressof(code)))
libc = ctypes.CDLL(None, use_errno=True)
assert libc.prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
assert libc.prctl(22, 2, program, 0, 0) == 0  # PR_SET_SECCOMP, SECCOMP_MODE_FILTER
os.execvp(sys.argv[2], sys.argv[2:])
"""


@pytest.fixture
def host(netns: MakeNamespace, tmp_path: Path) -> Iterator[AgentHost]:
    """Yields a host on which an agent can run."""
    with agent_host(netns("h"), tmp_path) as made:
        made.connect(netns("far"))
        yield made


UNICAST = {"group": None, "port": 7946}

# These errors depend on the host. tests/unit/config/test_config.py covers the settings that are
# wrong on any host.
WRONG_SETTINGS: list[tuple[str, dict[str, Any], str, str]] = [
    ("gossip", {"key_file": "none.key"}, "none.key", "`pyxdp-gossip keygen`"),
    ("gossip", {"group": "[ff05::7]:7946"}, "no global IPv6 address", "[host] address"),
    ("gossip", UNICAST | {"members": ["fd08::12"]}, "no global IPv6 address", "[host] address"),
    ("host", {"interface": "gone0"}, "'gone0'", f"there are: lo, {DEVICE}"),
    ("host", {"interface": "gone0", "address": "10.8.0.11"}, "'gone0'", "there are: lo"),
    ("host", {"interface": "lo"}, "no global IPv4 address", "[host] address"),
    ("host", {"address": "fd08::11"}, "[gossip] group is 239.", "fd08::11"),
    ("host", {"address": "10.9.9.9"}, "10.9.9.9", "check [host] address"),
    ("dataplane", {"pins": "/run/xg-no-bpffs"}, "not on a BPF file system", "mount -t bpf"),
    ("dataplane", {"cgroup": "/sys/fs/cgroup/none"}, "cgroup", "set [dataplane] cgroup"),
    ("dataplane", {"cgroup": "/run"}, "not a cgroup v2 folder", "set [dataplane] cgroup"),
]


@pytest.mark.parametrize(("table", "keys", "wrong", "remedy"), WRONG_SETTINGS)
def test_wrong_setting_is_reported_with_a_remedy(
    host: AgentHost, table: str, keys: dict[str, Any], wrong: str, remedy: str
) -> None:
    host.configure({table: keys})
    line = host.refusal()
    assert wrong in line
    assert remedy in line
    assert host.attached() == []


@pytest.mark.parametrize(
    "through",
    [
        full(NOBODY, name="nobody"),
        full(WITHOUT_PRIVILEGES, name="no capability"),
        pytest.param(("setpriv", "--bounding-set=-bpf,-sys_admin"), id="no CAP_BPF"),
        pytest.param(("setpriv", "--bounding-set=-net_admin"), id="no CAP_NET_ADMIN"),
    ],
)
def test_missing_privileges_are_reported_with_run_as_root(
    host: AgentHost, through: tuple[str, ...]
) -> None:
    line = host.refusal(through=through)
    assert line.endswith(("run as root", "run as root)"))
    assert host.attached() == []


def test_kernel_without_bpf_is_reported(host: AgentHost) -> None:
    through = (sys.executable, "-c", WITHOUT_BPF, str(errno.ENOSYS))
    line = host.refusal(through=through)
    assert "built without BPF (CONFIG_BPF_SYSCALL)" in line
    assert host.attached() == []


@pytest.mark.full
def test_missing_native_xdp_is_reported_and_auto_uses_generic_xdp(
    host: AgentHost,
) -> None:
    host.namespace.ip("link add br0 type bridge")
    host.namespace.ip("link set br0 up")
    host.namespace.ip("addr add 10.9.0.1/24 dev br0")
    host.configure({"host": {"interface": "br0"}, "dataplane": {"mode": "native"}})
    line = host.refusal()
    assert 'no native XDP: set [dataplane] mode = "skb"' in line
    assert host.attached() == []
    host.configure({"host": {"interface": "br0"}})
    agent = host.start_synced()
    assert host.counters(agent)["attached"] == "skb"
    host.stop(agent)
    assert host.attached() == []


def test_forced_mode_is_used_if_the_driver_supports_it(
    host: AgentHost,
) -> None:
    for mode in ("copy", "skb"):
        host.configure({"dataplane": {"mode": mode}})
        agent = host.start_synced()
        assert host.counters(agent)["mode"] == mode
        host.stop(agent)
    assert host.attached() == []


def test_loopback_with_its_large_mtu_causes_no_traceback(host: AgentHost) -> None:
    host.configure(
        {"host": {"interface": "lo", "address": "127.0.0.1"}, "dataplane": {"mode": "native"}}
    )
    assert "no native XDP" in host.refusal()
    assert host.attached() == []


@pytest.mark.parametrize("mode", ["xdp", full("xdpgeneric")])
def test_another_xdp_program_is_left_alone_and_reported(
    host: AgentHost, mode: str, tmp_path: Path
) -> None:
    host.namespace.ip(f"link set dev {DEVICE} {mode} obj {pass_all(tmp_path)} sec xdp")
    before = host.xdp_program()
    line = host.refusal()
    assert "another XDP program is attached" in line
    assert "ip link set dev IF xdp off" in line
    assert ": pass_all" in line
    assert before is not None
    assert host.xdp_program() == before
    assert host.attached() == [f"XDP program on {DEVICE}"]


def test_duplicate_host_id_stops_the_newer_host_only(
    host: AgentHost, netns: MakeNamespace, tmp_path: Path
) -> None:
    with agent_host(netns("twin"), tmp_path, 2) as twin:
        host.namespace.ip(f"link del {DEVICE}")
        host.connect(twin.namespace)
        twin.namespace.ip(f"addr add {twin.address}/24 dev {DEVICE}")
        twin.configure({"host": {"id": 1}})
        elder = host.start_synced()
        line = twin.refusal()
        assert f"host id 1 is taken by the host at {host.address}" in line
        assert "its own [host] id" in line
        assert twin.attached() == []
        assert elder.poll() is None
        assert host.xdp_program() is not None
        host.stop(elder)


def test_second_agent_with_the_same_address_is_refused(host: AgentHost, tmp_path: Path) -> None:
    first = host.start_synced()
    program = host.xdp_program()
    host.ready.rename(host.folder / "first-ready")
    assert "stop it" in host.refusal()
    assert first.poll() is None
    assert host.xdp_program() == program
    host.stop(first)
    assert host.attached() == []


def test_ready_file_in_a_missing_folder_is_refused_before_attaching(
    host: AgentHost,
) -> None:
    host.ready = host.folder / "none" / "ready"
    assert f"--ready-file {host.ready}: " in host.refusal()
    assert host.attached() == []


def test_agent_waits_for_an_interface_that_is_down_or_has_no_address(host: AgentHost) -> None:
    agent = host.start_synced()
    sent = host.counters(agent)["socket"]["send_failed"]
    host.namespace.ip(f"addr del {host.address}/24 dev {DEVICE}")
    host.namespace.ip(f"link set {DEVICE} down")
    wait_for(lambda: host.counters(agent)["socket"]["send_failed"] > sent, "refused datagrams")
    host.namespace.ip(f"link set {DEVICE} up")
    host.namespace.ip(f"addr add {host.address}/24 dev {DEVICE}")
    failed = host.counters(agent)["socket"]["sent"]
    wait_for(lambda: host.counters(agent)["socket"]["sent"] > failed, "datagrams that leave")
    host.stop(agent)
    assert host.attached() == []


def test_demo_without_root_prints_one_error_line() -> None:
    done = subprocess.run(
        [*NOBODY, sys.executable, "-m", "pyxdp_gossip", "demo"],
        capture_output=True, text=True, check=False, cwd=ROOT,
    )  # fmt: skip
    assert done.returncode == 2
    assert "need root" in done.stderr
    assert len(done.stderr.splitlines()) == 1
