# SPDX-License-Identifier: BSD-2-Clause
"""Provides a host for one real agent process, with its own namespace, cgroup and configuration."""

from __future__ import annotations

import base64
import json
import shutil
import signal
import struct
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from pyxdp_gossip.linux.bpf import mounts, tcx
from pyxdp_gossip.linux.bpf.libbpf import XDP_ACTIONS, ProgramRun
from pyxdp_gossip.popbox.agents import LEAVE, to_toml
from tests.kernel.called_program import called_program, link_ids
from tests.kernel.commands import start_command
from tests.kernel.namespaces import Namespace, command
from tests.kernel.tc_programs import tc_programs
from tests.waiting import WAIT_TIMEOUT_S as WAIT_TIMEOUT_S
from tests.waiting import wait_for as wait_for

DEVICE = "xg0"
OUTER_HEADERS_MAX = 128
EVERYTHING = [
    f"XDP program on {DEVICE}", f"filter on {DEVICE}", "flood group", "pins", "sockops program"
]  # fmt: skip
"""The result of `AgentHost.attached()` while an agent runs, and after it was killed."""
Changes = Mapping[str, Mapping[str, Any]]


def non_log_lines(stderr: str) -> list[str]:
    """Returns the lines of standard error that are not log lines."""
    return [line for line in stderr.splitlines() if not line.startswith("timestamp=")]


class AgentHost:
    """A host on which a test runs an agent and inspects its effects. `agent_host` creates it."""

    def __init__(self, namespace: Namespace, folder: Path, number: int) -> None:
        self.namespace = namespace
        self.folder = folder
        self.address = f"10.8.0.{10 + number}"
        self.cgroup = mounts.cgroup2_mount() / namespace.name
        self.pins = mounts.BPFFS / namespace.name / f"host-{number}"
        self.config = folder / "pop.toml"
        self.ready = folder / "ready"
        self.stats = folder / "ready.stats.json"
        self.plane = "xsk"  # A test that configures another plane records it here.
        self.processes: list[subprocess.Popen[str]] = []
        self.tables: dict[str, Any] = {
            "host": {"id": number, "interface": DEVICE},
            "gossip": {"group": "239.192.7.1:7946", "key_file": "gossip.key"},
            "service": [{"vip": "198.51.100.1", "port": 80, "protocol": "tcp"}],
            "dataplane": {"pins": str(self.pins), "cgroup": str(self.cgroup)},
            "table": {"sessions_v4": 4096, "sessions_v6": 4096},
            "control": {"socket": str(folder / "control.sock")},
        }

    def make(self, key: bytes) -> None:
        """Creates the cgroup, folder, key file and configuration, but not the interface."""
        self.cgroup.mkdir()
        self.folder.mkdir()
        key_file = self.folder / "gossip.key"
        key_file.write_text(f"1 {base64.b64encode(key).decode()}\n")
        key_file.chmod(0o600)
        self.configure({})

    def connect(self, far: Namespace, far_device: str = DEVICE, queues: int = 0) -> None:
        """Creates the host's interface as a veth whose peer is in the namespace `far`."""
        count = f" numrxqueues {queues} numtxqueues {queues}" if queues else ""
        peer = f"name {far_device}{count} netns {far.name}"
        self.namespace.ip(f"link add {DEVICE}{count} type veth peer {peer}")
        self.namespace.ip(f"link set {DEVICE} up")
        far.ip(f"link set {far_device} up")
        self.namespace.ip(f"addr add {self.address}/24 dev {DEVICE}")

    def configure(self, changes: Changes) -> None:
        """Writes the configuration with keys added or replaced. The value None removes a key."""
        tables = dict(self.tables)
        for name, keys in changes.items():
            many = isinstance(tables.get(name), list)
            before = tables[name][0] if many else tables.get(name, {})
            after = {key: value for key, value in {**before, **keys}.items() if value is not None}
            tables[name] = [after] if many else after
        self.config.write_text(to_toml(tables))

    def start(
        self, *, through: tuple[str, ...] = (), environment: Mapping[str, str] | None = None
    ) -> subprocess.Popen[str]:
        """Starts the agent. `through` is an optional wrapper command that executes it."""
        words = ["run", "--config", str(self.config), "--ready-file", str(self.ready)]
        process = start_command(
            *words,
            namespace=self.namespace.name,
            through=through,
            environment=environment,
            stderr=subprocess.PIPE,
        )
        self.processes.append(process)
        return process

    def start_synced(self, **how: Any) -> subprocess.Popen[str]:
        """Starts the agent and waits for the ready file."""
        process = self.start(**how)
        wait_for(lambda: self.is_ready(process), "the ready file")
        return process

    def is_ready(self, process: subprocess.Popen[str]) -> bool:
        """Returns whether this process, and not an earlier agent, has written the ready file."""
        assert process.poll() is None, process.communicate()[1]
        with suppress(FileNotFoundError):  # A killed agent's file may vanish at any moment.
            return self.ready.read_text() == f"{process.pid}\n"
        return False

    def stays_ready_until(self, is_done: Callable[[], bool]) -> None:
        """Waits for a condition, and asserts that the ready file exists meanwhile."""
        wait_for(lambda: not self.ready.exists() or is_done(), "the end of the change")
        assert self.ready.exists()

    def refusal(self, **how: Any) -> str:
        """Starts an agent that must exit with status 2, and returns its error message."""
        return self.exit_message(self.start(**how))

    def exit_message(self, process: subprocess.Popen[str]) -> str:
        """Waits for the agent to exit with status 2, and returns its one-line error message."""
        stderr = process.communicate(timeout=WAIT_TIMEOUT_S)[1]
        lines = non_log_lines(stderr)
        assert (process.returncode, len(lines)) == (2, 1), stderr
        assert lines[0].startswith("pyxdp-gossip: ")
        return lines[0].removeprefix("pyxdp-gossip: ")

    def stop(self, process: subprocess.Popen[str], how: signal.Signals = LEAVE) -> None:
        """Makes the agent leave, or sends another signal, and asserts a clean exit."""
        process.send_signal(how)
        stderr = process.communicate(timeout=WAIT_TIMEOUT_S)[1]
        assert (process.returncode, non_log_lines(stderr)) == (0, []), stderr

    def counters(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        """Sends SIGUSR1 to the agent, and returns the statistics that it writes."""
        self.stats.unlink(missing_ok=True)
        process.send_signal(signal.SIGUSR1)
        wait_for(self.stats.exists, "the counters")
        found: dict[str, Any] = json.loads(self.stats.read_text())
        return found

    def xdp_program(self, device: str = DEVICE) -> int | None:
        """Returns the id of the XDP program that is attached to the interface, or None."""
        (link,) = json.loads(self.namespace.ip(f"-j -d link show dev {device}"))
        return link["xdp"]["prog"]["id"] if "xdp" in link else None

    def called_program(self) -> int:
        """Returns the id of the program that the attached entry program tail-calls."""
        return called_program(self.pins)

    def xdp_link(self) -> int:
        """Returns the id of the BPF link that holds the XDP program."""
        return link_ids(self.pins / "xdp")["link_id"]

    def test_run(self, frame: bytes) -> ProgramRun:
        """Runs the attached XDP program on one frame, as if the interface had received it."""
        (device,) = json.loads(self.namespace.ip(f"-j link show dev {DEVICE}"))
        before, after, context = (self.folder / name for name in ("frame", "after", "context"))
        before.write_bytes(frame)
        context.write_bytes(struct.pack("6I", 0, len(frame), 0, device["ifindex"], 0, 0))
        shown = self.namespace.exec(
            f"bpftool -j prog run id {self.xdp_program()} data_in {before} data_out {after} "
            f"data_size_out {len(frame) + OUTER_HEADERS_MAX} ctx_in {context}"
        )
        ran = json.loads(shown)
        return ProgramRun(XDP_ACTIONS[ran["retval"]], after.read_bytes(), ran["duration"])

    def sockops_program(self) -> int:
        """Returns the id of the sockops program of the host's cgroup."""
        (program,) = json.loads(command("bpftool", "-j", "cgroup", "show", str(self.cgroup)))
        return int(program["id"])

    def attached(self) -> list[str]:
        """Lists everything that is attached or pinned on this host, with or without an agent."""
        found = []
        devices = [link["ifname"] for link in json.loads(self.namespace.ip("-j link show"))]
        for device in devices:
            if self.xdp_program(device) is not None:
                found.append(f"XDP program on {device}")
            programs = (self.namespace.run(tc_programs, device, way) for way in tcx.ATTACH_TYPES)
            if any(programs) or "clsact" in self.namespace.exec(f"tc qdisc show dev {device}"):
                found.append(f"filter on {device}")
        if {"239.192.7.2", "ff05::7:2"} & set(self.namespace.ip("maddr show").split()):
            found.append("flood group")
        if self.pins.exists():
            found.append("pins")
        if command("bpftool", "cgroup", "show", str(self.cgroup)).strip():
            found.append("sockops program")
        return found

    def remove(self) -> None:
        """Kills the agents, and removes the cgroup and the pins, which detaches the programs."""
        for process in self.processes:
            if process.poll() is None:
                process.kill()
            process.wait()
            if process.stderr:
                process.stderr.close()
        shutil.rmtree(self.pins, ignore_errors=True)
        if self.pins.parent.exists():
            self.pins.parent.rmdir()
        self.cgroup.rmdir()


@contextmanager
def agent_host(
    namespace: Namespace, folder: Path, number: int = 1, key: bytes = bytes(range(32))
) -> Iterator[AgentHost]:
    """Yields a host that has no interface yet, and removes the host afterwards."""
    host = AgentHost(namespace, folder / f"host-{number}", number)
    host.make(key)
    try:
        yield host
    finally:
        host.remove()
