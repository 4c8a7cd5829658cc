# SPDX-License-Identifier: BSD-2-Clause
"""Tests `pyxdp-gossip export` with a real Prometheus, and the rules and dashboard of examples/."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.processes import python_command
from tests.box.exporter import fetch, figures, start_export
from tests.box.kept import KeepPop, MakeBox
from tests.released.manuals import each_manual, tree_of
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

EXAMPLES = ROOT / "examples" / "prometheus"
SETTINGS = """
global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: ["{rules}"]
scrape_configs:
  - job_name: pop
    static_configs: [{{targets: ["127.0.0.1:9469"]}}]
"""


def query_prometheus(box: Box, query: str) -> list[Any]:
    """Returns the result of a PromQL query, or an empty list while Prometheus does not respond."""
    reply = fetch(box, f"http://127.0.0.1:9090/api/v1/query?query={quote(query)}")
    return json.loads(reply)["data"]["result"] if reply else []


def test_export_keeps_serving_metrics_after_the_agent_dies(keep_pop: KeepPop) -> None:
    box = keep_pop().box
    start_export(box)
    found = wait_for(lambda: figures(box), "the exporter")
    assert found["pyxdp_gossip_agent_up"] == found["pyxdp_gossip_ready"] == 1
    assert found['pyxdp_gossip_members{state="alive"}'] == 2
    assert found["pyxdp_gossip_config_stale"] == 0
    assert found['pyxdp_gossip_sessions_max{family="v4"}'] > found["pyxdp_gossip_sessions"]
    counted = 'pyxdp_gossip_frames_total{action="pass",ending="passed_no_service"}'
    agent = box.agent_stats(1)["dataplane"]["passed_no_service"]
    assert figures(box)[counted] >= agent > 0
    box.kill_agent(1)
    later = figures(box)
    assert (later["pyxdp_gossip_agent_up"], later["pyxdp_gossip_attached"]) == (0, 1)
    assert later[counted] >= found[counted]
    assert "pyxdp_gossip_ready" not in later


@pytest.mark.full
@each_manual()
def test_prometheus_scrapes_and_each_query_of_the_dashboard_has_data(
    make_box: MakeBox, tmp_path: Path, release: str | None
) -> None:
    examples = tree_of(release) / EXAMPLES.relative_to(ROOT)
    rules = examples / "alerts.yml"
    checked = subprocess.run(["promtool", "check", "rules", rules], capture_output=True, check=True)
    assert b"14 rules found" in checked.stdout
    box = make_box(hosts=2)
    box.start_agents()
    start_export(box)
    config = tmp_path / "prometheus.yml"
    config.write_text(SETTINGS.format(rules=rules))
    data = [f"--storage.tsdb.path={tmp_path / 'data'}", "--web.listen-address=127.0.0.1:9090"]
    box.start_on_host(1, "prometheus", ["prometheus", f"--config.file={config}", *data])
    with Crowd(box, connections=20, seed=1) as crowd:
        crowd.wait_ready()
        box.set_next_hops([2])
        panels = json.loads((examples / "dashboard.json").read_text())["panels"]
        for query in (target["expr"] for panel in panels for target in panel["targets"]):
            wait_for(lambda query=query: query_prometheus(box, query), f"data of {query}")
        assert wait_for(lambda: query_prometheus(box, "up == 1"), "a scrape")
        assert crowd.finish().broken == 0
    box.kill_agent(1)
    wait_for(lambda: query_prometheus(box, 'ALERTS{alertname="AgentDown"}'), "the alert")


RULE_TEST = """
rule_files: ["{rules}"]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'pyxdp_gossip_vip_resets_total{{instance="a", service="v:443"}}'
        values: "0+120x300 36000+6000x20"
      - series: 'pyxdp_gossip_vip_resets_total{{instance="b", service="v:443"}}'
        values: "0+120x320"
    alert_rule_test:
      - {{eval_time: 290m, alertname: ResetsAboveTheUsual, exp_alerts: []}}
      - eval_time: 315m
        alertname: ResetsAboveTheUsual
        exp_alerts: [{{exp_labels: {{severity: page, instance: a, service: "v:443"}}}}]
  - interval: 1m
    input_series:
      - series: 'pyxdp_gossip_frames_total{{instance="a", ending="miss_over_budget_new"}}'
        values: "0+60x20"
      - series: 'pyxdp_gossip_members{{instance="a", job="pops", state="alive"}}'
        values: "3x20"
      - series: 'pyxdp_gossip_members{{instance="b", job="pops", state="alive"}}'
        values: "7x20"
      - series: 'pyxdp_gossip_problem{{instance="b", code="of_a_later_release"}}'
        values: "1x20"
      - series: 'pyxdp_gossip_agent_up{{instance="c", job="pops"}}'
        values: "1x5 _x15"
      - series: 'up{{instance="c", job="pops"}}'
        values: "1x5 0x15"
      - series: 'up{{instance="d", job="others"}}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: AgentDown
        exp_alerts: [{{exp_labels: {{severity: warn, instance: c, job: pops}}}}]
      - eval_time: 10m
        alertname: ClientsWaitForBudget
        exp_alerts: [{{exp_labels: {{severity: page, instance: a}}}}]
      - {{eval_time: 20m, alertname: HostsDisagree, exp_alerts: []}}
      - eval_time: 20m
        alertname: AnyProblem
        exp_alerts: [{{exp_labels: {{severity: warn, instance: b, code: of_a_later_release}}}}]
  - interval: 1m
    input_series:
      - {{series: 'pyxdp_gossip_config_stale{{instance="a"}}', values: "1x40"}}
      - {{series: 'pyxdp_gossip_draining{{instance="a"}}', values: "1x250"}}
    alert_rule_test:
      - {{eval_time: 20m, alertname: ConfigStale, exp_alerts: []}}
      - eval_time: 40m
        alertname: ConfigStale
        exp_alerts: [{{exp_labels: {{severity: warn, instance: a}}}}]
      - {{eval_time: 200m, alertname: DrainForgotten, exp_alerts: []}}
      - eval_time: 250m
        alertname: DrainForgotten
        exp_alerts: [{{exp_labels: {{severity: warn, instance: a}}}}]
"""


def test_alert_rules_fire_only_for_unusual_values(tmp_path: Path) -> None:
    # Remove the annotations, because promtool would compare each of them.
    words = ("annotations:", "summary:", "description:")
    lines = (EXAMPLES / "alerts.yml").read_text().splitlines()
    rules = [line for line in lines if not line.strip().startswith(words)]
    (tmp_path / "rules.yml").write_text("\n".join(rules))
    test = tmp_path / "test.yml"
    test.write_text(RULE_TEST.format(rules=tmp_path / "rules.yml"))
    done = subprocess.run(
        ["promtool", "test", "rules", test], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("listen", "said"), [("192.0.2.1:9469", "[metrics] listen")])
def test_export_reports_an_unavailable_listen_address_in_one_line(
    listen: str, said: str, keep_pop: KeepPop, tmp_path: Path
) -> None:
    config = tmp_path / "export.toml"
    agent = keep_pop().box.agent(1)
    config.write_text(f'{agent.config.read_text()}[metrics]\nlisten = "{listen}"\n')
    argv = python_command("pyxdp_gossip", "export", "--config", str(config))
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n"), said in done.stderr) == (2, 1, True)
