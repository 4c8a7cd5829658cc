# SPDX-License-Identifier: BSD-2-Clause
"""Runs a POP with the file that `init` writes, and with the shipped examples for BIRD."""

import json
import re
import subprocess
import tomllib

from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.bgp import TABLE, Bgp
from pyxdp_gossip.popbox.processes import python_command
from tests.box.bgp_hosts import EXAMPLES
from tests.box.control import request
from tests.box.exporter import figures
from tests.box.hand_off.pop import Pop
from tests.waiting import wait_for
from tools.paths import ROOT

ANNOUNCE = {"table": TABLE}
WITH_URL = ANNOUNCE | {"check": "http://www.example.net/health"}


class InitPop(Pop):
    """`health` is the file behind the health URL of all hosts."""

    def __init__(self, box):
        super().__init__(box)
        folder = box.folder / "etc"
        argv = python_command("pyxdp_gossip", "init", "--folder", str(folder))
        box.run_in(box.host_namespace(1), argv)
        written = tomllib.loads((folder / "pop.toml").read_text())
        self.settings = init_settings() | {"service": written["service"]}
        self.health = box.folder / "content" / "health"
        self.health.touch()

    def start_agents(self, hosts=None, **tables):
        self.settings |= tables
        self.box.start_agents(hosts, self.settings)
        self.has_agents = True

    def reload(self, host, **tables):
        self.box.agent(host).configure(self.settings | tables)
        assert "error" not in request(self.box, host, "reload")

    def start_bgp(self):
        self.bgp = Bgp(self.box, (EXAMPLES / "bird-router.conf").read_text())
        for host in self.box.host_ids:
            self.start_bird(host)

    def start_bird(self, host):
        self.bgp.start_host(host, (EXAMPLES / "bird.conf").read_text())

    def wait_metrics(self, *metrics):
        """Waits until the hosts' routes for the box's VIP have these metrics."""

        def metric(host):
            routes = json.loads(self.box.shell(host, "ip -j route show table all proto 88") or "[]")
            return next((route["metric"] for route in routes if route["dst"] == self.box.vip), None)

        wait_for(lambda: (*map(metric, self.box.host_ids),) == metrics, f"{metrics}", poll_s=0.2)

    def wait_problem(self, host, code):
        wait_for(lambda: code in self.box.problems(host), code, poll_s=0.2)

    def ready_files(self):
        return [host for host in self.box.host_ids if self.box.agent(host).ready.exists()]

    def alerts(self):
        """Returns the shipped alerts that fire if host 1's metrics last for ten minutes."""
        samples = wait_for(lambda: figures(self.box), "the exporter").items()
        test = {
            "interval": "1m",
            "input_series": [{"series": name, "values": f"{n:f}+0x10"} for name, n in samples],
            "promql_expr_test": [{"expr": 'ALERTS{alertstate="firing"}', "eval_time": "10m"}],
        }
        path, rules = self.box.folder / "test.yml", str(ROOT / "examples/prometheus/alerts.yml")
        path.write_text(json.dumps({"rule_files": [rules], "tests": [test]}))
        # The file expects no alert, so promtool prints those that fire.
        argv = ["promtool", "test", "rules", path]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        found = set(re.findall(r'alertname="(\w+)"', done.stdout + done.stderr))
        assert bool(found) == bool(done.returncode), done.stderr
        return found
