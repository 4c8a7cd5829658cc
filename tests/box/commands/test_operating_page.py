# SPDX-License-Identifier: BSD-2-Clause
"""Runs the commands of deploy.md and operating.md, and some of troubleshooting.md, in a live POP.

Each host has its own mount namespace, so that its files have the paths that the page uses.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from signal import SIGHUP, SIGINT, SIGKILL, SIGRTMIN, SIGTERM, SIGUSR1

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.processes import Process
from tests.box.exporter import URL, fetch
from tests.box.host_commands import announcer
from tests.box.host_state import has_assess_filter
from tests.box.kept import MakeBox
from tests.box.traffic import Connection
from tests.waiting import wait_for
from tools.paths import ROOT
from tools.terminal import Terminal

DOCS = ROOT / "docs"
UNIT = ROOT / "examples/systemd/pyxdp-gossip.service"
PROGRAMS = "pyxdp-gossip|systemctl|journalctl|apt|touch|kill"
CODE = re.compile(rf"^```\w*\n(.*?)^```$|`((?:validate: )?(?:{PROGRAMS})\s[^`]+)`", re.M | re.S)
"""Matches each code block, and each command that is quoted within a sentence."""
OUTPUT = re.compile(r"^ *```text\n.*?```$", re.M | re.S)
REPLACED = {
    "VIP:PORT": f"{names.VIP4}:{names.VIP_PORT}",
    "port = 443": f"port = {names.VIP_PORT}",
    "14:00": time.strftime("%H:%M"),
    "validate: ": "",  # This prefix is Ansible syntax.
    "%s": "pop.toml",
    "FILE": "pop.toml",
}
CONNECTIONS = 60
SHORT = 8  # The requests of a short connection, which lasts one or two seconds.
REPORTS = 4  # The crowd reports every 0.25 s, and each client sends at least every 0.3 s.
RECIPES = "tests/box/maintenance/test_recipes.py"
PACKAGE = "tests/kernel/packaging/test_package.py"
CONFIG, KEY = "etc/pyxdp-gossip/pop.toml", "etc/pyxdp-gossip/gossip.key"

MACHINE = """
mount --make-rprivate /
mount -t overlay -o "lowerdir=/etc,upperdir=$0/etc,workdir=$0/work" overlay /etc
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
mount -t bpf bpf /sys/fs/bpf
mkdir -p /etc/pyxdp-gossip /run/pyxdp-gossip /run/pop
touch /run/booted
exec sleep infinity
"""
SHELL = f"""
PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH
systemctl() {{ :; }}
poweroff() {{ touch /run/poweroff; }}
cd /etc/pyxdp-gossip
"""


class Operator:
    """Runs the page's commands on the hosts for which they are meant."""

    def __init__(self, box: Box) -> None:
        self.box = box
        self.machines: dict[int, Process] = {}
        self.agents: dict[int, Process] = {}
        self.announcing = ExitStack()
        self.settings: list[str] = []  # The page's settings that are temporarily in force.
        self.answer = ""
        for host in box.host_ids:
            self.boot(host)
        self.open_connections()

    def boot(self, host: int) -> None:
        folder = self.box.host_folder(host)
        for name in ("etc", "work"):
            (folder / name).mkdir(exist_ok=True)
        argv = ["unshare", "--mount", "sh", "-ec", MACHINE, str(folder)]
        self.machines[host] = machine = self.box.start_on_host(host, "machine", argv)
        machine.wait_until(self.path(host, "run/booted").exists, "its mounts")
        # `announcer` polls this ready file.
        self.box.agent(host).ready = self.path(host, "run/pyxdp-gossip/ready")

    def path(self, host: int, name: str) -> Path:
        """Returns the path of a file in the host's mount namespace."""
        return Path(f"/proc/{self.machines[host].pid}/root") / name

    def argv(self, host: int, code: str) -> list[str]:
        for old, new in REPLACED.items():
            code = code.replace(old, new)
        machine = ["nsenter", "--mount", f"--target={self.machines[host].pid}"]
        space = in_namespace(self.box.host_namespace(host))
        return [*space, *machine, "bash", "-ec", SHELL + code]

    def run(self, host: int, code: str) -> subprocess.CompletedProcess[str]:
        """Runs shell code on a host, and prints its output, which pytest shows on a failure."""
        ran = subprocess.run(self.argv(host, code), capture_output=True, text=True, check=False)
        print(f"{time.strftime('%T')} host {host}: {code}\n{ran.stdout}{ran.stderr}")
        return ran

    def type(self, host: int, code: str) -> str:
        ran = self.run(host, code)
        assert ran.returncode == 0, f"host {host}: {code}"
        return ran.stdout

    def type_on_first(self, code: str) -> str:
        return self.type(1, code)

    def type_on_all(self, code: str) -> list[str]:
        return [self.type(host, code) for host in self.box.host_ids]

    def status(self, code: str = "pyxdp-gossip status") -> None:
        """Waits until `status` reports no problem on any host."""
        for host in self.box.host_ids:
            wait_for(lambda host=host: self.run(host, code).returncode == 0, "status 0")

    def start(self, host: int) -> None:
        """Starts a host's agent with the command line of the systemd unit."""
        line = UNIT.read_text().partition("ExecStart=/usr/bin/")[2].partition("\n")[0]
        self.agents[host] = self.box.start_on_host(host, "agent", self.argv(host, f"exec {line}"))

    def edit(self, old: str, new: str) -> None:
        """Replaces `old` in all hosts' configurations, or appends `new` if `old` is empty."""
        for host in self.box.host_ids:
            text = self.path(host, CONFIG).read_text()
            assert old in text, text
            text = text.replace(old, new, 1) if old else text + new
            self.path(host, CONFIG).write_text(text)

    def copy_key(self) -> None:
        for host in self.box.host_ids[1:]:
            shutil.copy(self.path(1, KEY), self.path(host, KEY))

    # ---- clients ----

    def open_connections(self, requests_each: int = 0) -> None:
        self.announced_losses = 0
        self.crowd = Crowd(self.box, CONNECTIONS, 1, requests_each)
        self.crowd.wait_ready()

    def end_connections(self) -> None:
        """Finishes the connections, and asserts that only those broke that the page predicts."""
        tally = self.crowd.finish()
        assert tally.broken == self.announced_losses, tally

    def wait_requests(self) -> int:
        """Waits for a request on each connection, and returns the number of broken ones."""
        for _ in range(REPORTS):
            self.crowd.wait_report()
        return self.crowd.broken_so_far()

    def stray(self) -> None:
        """Changes the next hops several times, so that packets arrive at other hosts."""
        for hops in ([2, 3], [3, 1], [1, 2], [1, 2, 3]):
            self.box.set_next_hops(hops)
            self.wait_requests()

    def end_lost_sockets(self) -> None:
        """Destroys server sockets whose client is gone, which would last until the idle timeout."""
        command = ["ss", "-Htn", "state", "established"]
        alive = self.box.run_in(self.box.client_namespace(1), command).split()
        for host in self.box.host_ids:
            space = self.box.host_namespace(host)
            for end in self.box.run_in(space, command).split():
                if end.startswith(names.client_address(1).ipv4) and end not in alive:
                    self.box.run_in(space, ["ss", "-K", "dst", end])

    # ---- the page's steps, in order ----

    def assess(self, code: str) -> None:
        watching = []
        for host in self.box.host_ids:
            argv = self.argv(host, f"exec {code.strip()} --json")
            watching.append(self.box.start_on_host(host, "assess", argv))
            wait_for(lambda host=host: has_assess_filter(self.box, host), "its filter")
        self.box.set_next_hops([1, 2])
        # The crowd's reports do not show that each client has sent since the change.
        wait_for(lambda: 0 < self.wait_requests() == self.wait_requests(), "the last reset")
        assert [process.stop(SIGINT) for process in watching] == [0, 0, 0]
        found = [json.loads(process.log.read_text()) for process in watching]
        self.announced_losses = sum(result["connections"] + result["others"] for result in found)
        assert self.announced_losses > 0
        wait_for(lambda: self.crowd.broken_so_far() == self.announced_losses, "as many lost")
        self.end_lost_sockets()

    def add_key(self, code: str) -> None:
        self.type(1, code)
        self.copy_key()

    def init(self, code: str) -> None:
        """Runs `init` on one host, and removes all services but one."""
        self.type(1, code)
        head, _, found = self.path(1, CONFIG).read_text().partition("[[service]]")
        assert names.VIP4 in found
        service = f'vip = "{names.VIP4}"\nport = {names.VIP_PORT}\nprotocol = "tcp"\n'
        self.path(1, CONFIG).write_text(f"{head}[[service]]\n{service}")

    def finish_file(self, code: str) -> None:
        """Installs the page's file, which must be that of `init` with a second member."""
        written = tomllib.loads(self.path(1, CONFIG).read_text())
        written["gossip"]["members"].append(names.host_address(2).ipv4)
        assert tomllib.loads(code) == written
        self.path(1, CONFIG).write_text(code)

    def copy_folder(self, code: str) -> None:
        """Runs the page's loop, with a local copy into the other host's files in place of `scp`."""
        root = {names.host_address(host).ipv4: self.path(host, "") for host in self.box.host_ids}
        cases = " ".join(f"{address}) to={path};;" for address, path in root.items())
        self.type(
            1, f'scp() {{ case ${{3%:*}} in {cases} esac; cp $1 $2 "${{to:?}}${{3#*:}}"; }}\n{code}'
        )

    def enable(self, _code: str = "") -> None:
        """Starts all agents, and then routes by their ready files, as the page's next step does."""
        self.announcing.close()
        for host in self.box.host_ids:
            self.start(host)
        self.status()
        self.announcing.enter_context(announcer(self.box))

    def history(self, code: str) -> None:
        self.stray()
        output = self.type(2, f"pyxdp-gossip history {names.client_address(1).ipv4}")
        client = output.partition(" -> ")[0]
        self.answer = self.type(3, code.replace("203.0.113.9:51000", client))

    def history_answer(self, code: str) -> None:
        """Asserts that the real output of `history` has the phrases of the page's example.

        The phrases about a proxy's reset are tested in tests/unit/agent/history/test_history.py.
        """
        shown, actual = (re.sub(r"[\d,.]+", "N", text) for text in (code, self.answer))
        for words in re.split(r"; |\n", shown):
            assert words in actual or "proxy" in words

    def observe(self, code: str) -> None:
        table, key = code.splitlines(keepends=True)
        self.settings.append(key)
        self.edit(table, code)
        self.type_on_all("pyxdp-gossip reload")

    def forward_one(self, code: str) -> None:
        *_, last, forward = code.splitlines(keepends=True)
        self.settings.append(forward)
        self.edit(last, last + forward)
        self.type_on_all("pyxdp-gossip reload")
        self.stray()

    def forward_all(self, code: str) -> None:
        for setting in self.settings:
            self.edit(f"\n{setting}", "\n")
        self.type_on_all(code)
        self.stray()

    def without_multicast(self, code: str) -> None:
        addresses = [names.host_address(host).ipv4 for host in self.box.host_ids]
        for host in self.box.host_ids:
            self.agents[host].stop(SIGHUP)
            with self.path(host, "etc/hosts").open("a") as hosts:
                hosts.write(f"{addresses[1]} proxy-2.example.net\n")
            self.path(host, "run/pop/members").write_text("\n".join(addresses[1:]))
        written = self.path(1, CONFIG).read_text()
        self.edit(written[written.index("[gossip]") : written.index("[dataplane]")], code)
        self.enable()
        self.stray()

    def drain(self, code: str) -> None:
        """Drains host 1. A drain waits for all sessions to end, so short connections are used."""
        self.end_connections()
        self.open_connections(SHORT)
        self.type(1, code)
        self.type(1, "pyxdp-gossip undrain")
        self.status()

    def retire(self, code: str) -> None:
        self.type(3, code)
        assert self.path(3, "run/poweroff").exists()
        self.box.kill_host(3)
        wait_for(lambda: " dead " in self.run(1, "pyxdp-gossip status").stdout, "its death")

    def forget(self, code: str) -> None:
        """Forgets the retired host, and then boots it again for the later steps."""
        members = json.loads(self.run(1, "pyxdp-gossip status --json").stdout)["members"]
        (dead,) = (member["host"] for member in members if member["state"] == "dead")
        self.type(1, code.replace("N", str(dead)))
        wait_for(lambda: "dead" not in self.type(1, "pyxdp-gossip members"), "a shorter list")
        self.box.boot_host(3)
        self.boot(3)
        self.start(3)
        self.status()

    def scale_in(self, code: str) -> None:
        self.type(2, code)
        self.type(2, "pyxdp-gossip undrain")
        self.status()
        self.end_connections()
        self.open_connections()

    def restart(self, _code: str) -> None:
        self.agents[1].stop(SIGHUP)
        self.start(1)
        self.status()

    def upgrade(self, code: str) -> None:
        for host in self.box.host_ids[1:]:
            self.type(host, code)
            self.agents[host].popen.wait()
            self.start(host)
            self.status()

    def change_keys(self, code: str) -> None:
        (output,) = set(self.type_on_all(code))
        assert f"`{output.strip()}`" in (DOCS / "guide/operating.md").read_text()
        self.status()
        old, new = self.path(1, KEY).read_text().splitlines(keepends=True)
        for keys in (new + old, new):
            self.path(1, KEY).write_text(keys)
            self.copy_key()
            self.type_on_all(code)
            self.status()

    def another_vip(self, code: str) -> None:
        keys = f'vip = "{names.VIP6}"\nport = {names.VIP_PORT}\nprotocol = "tcp"\n'
        self.edit("", f"[[service]]\n{keys}")
        self.type_on_all(code)
        connection = Connection(self.box, 6).connect()
        owner = connection.ask()
        for hop in self.box.host_ids:
            self.box.set_next_hops([hop])
            assert connection.ask() == owner
        connection.close()
        self.box.set_next_hops(self.box.host_ids)

    def disable(self, _code: str) -> None:
        """Stops two agents. Connections survive from here on only because the next hops stay."""
        self.announcing.close()
        for host in (1, 2):
            self.agents[host].stop(SIGHUP)

    def detach(self, code: str) -> None:
        for host in (1, 2):
            self.type(host, code)

    def leave(self, code: str) -> None:
        self.type(3, code)
        self.agents[3].popen.wait()

    def touch(self, code: str) -> None:
        """Runs the last step of "everything off", and restarts the agents for the later steps."""
        assert not any(self.box.agent(host).ready.exists() for host in self.box.host_ids)
        self.type_on_all(code)
        self.wait_requests()
        self.enable()

    def top(self, code: str) -> None:
        with Terminal(self.argv(1, f"exec {code}")) as terminal:
            terminal.wait_for(lambda lines: "alive" in " ".join(lines), "the hosts")
            terminal.type("q")
            assert terminal.wait_end() == 0

    def export(self, code: str) -> None:
        exporter = self.box.start_on_host(1, "export", self.argv(1, f"exec {code}"))
        assert "pyxdp_gossip_agent_up 1.0" in wait_for(lambda: fetch(self.box, URL), "figures")
        assert exporter.stop(SIGINT) == 0

    def support(self, code: str) -> None:
        archive = self.type(1, f"{code} --anon").partition(":")[0]
        assert "status.json" in self.type(1, f"tar tf {archive}")

    def signals(self, _code: str) -> None:
        """Sends each documented signal except SIGUSR2, which does the same as `reload`."""
        self.agents[1].send(SIGUSR1)
        wait_for(self.path(1, "run/pyxdp-gossip/ready.stats.json").exists, "counters")
        for number in (SIGHUP, SIGRTMIN, SIGKILL):
            self.agents[1].stop(number)
            self.start(1)
            self.status()
        self.announcing.close()
        assert self.agents[1].stop(SIGTERM) == 0


PLAYED: tuple[tuple[str, Callable[[Operator, str], object] | str], ...] = (
    ("pyxdp-gossip assess ", Operator.assess),
    ("apt install ./", PACKAGE),
    ("ip addr replace ", Operator.type_on_all),
    ("table inet filter", "tests/kernel/network/test_firewall.py"),
    ("pyxdp-gossip init", Operator.init),
    ("[gossip]", Operator.finish_file),
    ("pyxdp-gossip config check FILE", Operator.type_on_first),
    ("validate: pyxdp-gossip config check --as ", Operator.type_on_first),
    ("for host in 10.8.0.12 ", Operator.copy_folder),
    ("pyxdp-gossip doctor", Operator.type_on_all),
    ("systemctl enable --now pyxdp-gossip", Operator.enable),
    ("pyxdp-gossip status", Operator.status),
    ("pyxdp-gossip ready", Operator.type_on_all),
    ("pyxdp-gossip history ", Operator.history),
    ("203.0.113.9:51000 -> ", Operator.history_answer),
    ("pyxdp-gossip support", Operator.support),
    ("[dataplane]", Operator.observe),
    ("[[service]]", Operator.forward_one),
    ("pyxdp-gossip reload", Operator.forward_all),
    ("[gossip]", Operator.without_multicast),
    ("systemctl stop pyxdp-gossip", "tests/servers/steps.py"),
    ("pyxdp-gossip upgrade", Operator.upgrade),
    ("journalctl -u pyxdp-gossip -p warning", "tests/unit/cli/test_daemon.py"),
    ("pyxdp-gossip top", Operator.top),
    ("pyxdp-gossip export", Operator.export),
    ("pyxdp-gossip drain ", Operator.drain),
    ("pyxdp-gossip sessions", Operator.type_on_all),
    ('(for host in $HOSTS; do\n    ssh $host "pyxdp-gossip drain && systemctl reload ', RECIPES),
    ("pyxdp-gossip drain --wait-router --deadline 600 && ", Operator.retire),
    ("pyxdp-gossip forget N", Operator.forget),
    ("pyxdp-gossip drain --wait-router --deadline ", Operator.scale_in),
    ("(for host in $HOSTS", RECIPES),
    ("(for host in $HOSTS", RECIPES),
    ("systemctl restart", Operator.restart),
    ("pyxdp-gossip upgrade", Operator.upgrade),
    ("apt install --allow-downgrades ", PACKAGE),
    ("pyxdp-gossip keygen --add gossip.key", Operator.add_key),
    ("pyxdp-gossip reload", Operator.change_keys),
    ("pyxdp-gossip status", Operator.status),
    ("roll_out() ", RECIPES),
    ("pyxdp-gossip reload", Operator.another_vip),
    ("pyxdp-gossip doctor", "tests/kernel/cli/test_init.py"),
    ("systemctl disable --now pyxdp-gossip", Operator.disable),
    ("pyxdp-gossip detach", Operator.detach),
    ("pyxdp-gossip leave", Operator.leave),
    ("touch /run/pyxdp-gossip/ready", Operator.touch),
    ("apt remove", PACKAGE),
    ("apt purge", PACKAGE),
    ("rm -r /sys/fs/bpf/pyxdp-gossip/host-auto", "tests/kernel/cli/test_detach.py"),
    ("systemctl restart", "tests/box/agents/test_restart_at_once.py"),
    ("systemctl stop", "tests/servers/steps.py"),
    ("pyxdp-gossip detach", Operator.signals),
)
"""The start of each piece of code, in order, with the method or other test file that runs it."""


def pages() -> str:
    """Returns both guides, with two parts of troubleshooting.md inserted after the POP's start."""
    guides = (DOCS / "guide/deploy.md").read_text() + (DOCS / "guide/operating.md").read_text()
    first_day, heading, later = guides.partition("## Observe first")
    commands = (DOCS / "guide/troubleshooting.md").read_text()
    history = commands.partition("## `history`")[2].partition("The agents do not record")[0]
    support = commands.partition("## `support`")[2].partition("## States of a host")[0]
    return first_day + history + support + heading + later


def pieces_of_code() -> list[str]:
    return [found[1] or found[2] for found in CODE.finditer(OUTPUT.sub("", pages()))]


def test_each_piece_of_code_has_a_step_that_plays_it() -> None:
    for code, (begin, _) in zip(pieces_of_code(), PLAYED, strict=True):
        assert code.startswith(begin), "the page has code that is not played"


@pytest.mark.full
def test_operating_page_commands_work_from_first_to_last(make_box: MakeBox) -> None:
    operator = Operator(make_box(hosts=3))
    with operator.announcing:
        for code, (_, play) in zip(pieces_of_code(), PLAYED, strict=True):
            if isinstance(play, str):
                assert (ROOT / play).exists()
            else:
                play(operator, code)
                assert operator.crowd.broken_so_far() == operator.announced_losses, code
        operator.end_connections()
