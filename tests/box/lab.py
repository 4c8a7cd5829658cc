# SPDX-License-Identifier: BSD-2-Clause
"""Extends `Box` for the tests: it runs an operator's commands, and waits for the POP to form."""

import subprocess

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.processes import python_command
from tests.box.control import request
from tests.waiting import WAIT_TIMEOUT_S, wait_for

LIVE = ("alive", "draining")


class LabBox(Box):
    """The box that the tests and all their wrappers use."""

    _had_agent = frozenset()

    def shell(self, host, script):
        """Runs a shell script on a host, and returns its output. Each command must succeed."""
        return self.run_in(self.host_namespace(host), ["sh", "-e", "-s"], script)

    def command(self, host, *words):
        """Runs `pyxdp-gossip WORDS` on a host, and returns the completed process."""
        argv = python_command("pyxdp_gossip", *words, "--config", str(self.agent(host).config))
        return subprocess.run(
            [*in_namespace(self.host_namespace(host)), *argv],
            capture_output=True, text=True, check=False, timeout=WAIT_TIMEOUT_S,
        )  # fmt: skip

    def output(self, host, *words):
        """Runs a `command` that must succeed, and returns what it printed."""
        done = self.command(host, *words)
        assert done.returncode == 0, done.stderr + done.stdout
        return done.stdout

    def status(self, host):
        return request(self, host, "status")

    def problems(self, host):
        """Returns the problems that a host's `status` reports, keyed by code."""
        return {problem["code"]: problem for problem in self.status(host)["problems"]}

    def start_agents(self, hosts=None, settings=None, *, forms=True):
        """Starts agents. Unless all are restarts or `forms` is false, it calls `wait_formed`.

        A ready file is not enough, because an agent without `expect` does not wait for its peers.
        """
        hosts = self.live_hosts() if hosts is None else list(hosts)
        elapsed_s = super().start_agents(hosts, settings)
        if forms and not self._had_agent.issuperset(hosts):
            self.wait_formed()
        self._had_agent = self._had_agent.union(hosts)
        return elapsed_s

    def wait_formed(self):
        """Waits until each running agent has all others as live members."""
        hosts = [host for host in self.live_hosts() if self.agent(host).process is not None]

        def has_all(host):
            members = self.status(host)["members"]
            return sum(member["state"] in LIVE for member in members) >= len(hosts) - 1

        wait_for(lambda: len(hosts) < 2 or all(map(has_all, hosts)), "the POP to form", poll_s=0.05)
