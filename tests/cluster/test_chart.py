# SPDX-License-Identifier: BSD-2-Clause
"""Renders the chart with the values that users expect. This needs Helm, but no cluster."""

import json
import shutil
import subprocess

import pytest
import yaml

from tools.cluster_programs import BIN
from tools.manifest import CHART

pytestmark = pytest.mark.full


def render(values, chart=CHART):
    command = [BIN / "helm", "template", "pop", chart, "-f", "-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    if done.returncode:
        raise ValueError(done.stderr)
    return list(filter(None, yaml.safe_load_all(done.stdout)))


def agents(objects):
    return next(resource["spec"] for resource in objects if resource["kind"] == "DaemonSet")


@pytest.mark.parametrize(
    ("image", "name"),
    [
        ("ours:1", "ours:1"),
        ({"repository": "ours"}, "ours:0.8.0"),
        ({"repository": "ours", "tag": 20261228}, "ours:20261228"),
        ({"repository": "ours", "tag": "a", "digest": "sha256:ff"}, "ours:a@sha256:ff"),
    ],
)
def test_image_is_a_string_or_a_table(image, name):
    containers = agents(render({"image": image}))["template"]["spec"]["containers"]
    assert {container["image"] for container in containers} == {name}


def test_usual_values_reach_the_daemon_set():
    pod = {"tolerations": [], "affinity": {"nodeAffinity": {}}, "priorityClassName": "edge"}
    strategy = {"type": "OnDelete"}
    metadata = {"podLabels": {"team": "edge", "app": "other"}, "podAnnotations": {"a": "b"}}
    monitor = {"podMonitor": {"enabled": True, "labels": {"release": "metrics"}}}
    objects = render({"image": "ours", "updateStrategy": strategy} | pod | metadata | monitor)
    spec = agents(objects)
    labels = spec["template"]["metadata"]["labels"]
    assert spec["template"]["spec"].items() >= pod.items()
    assert spec["updateStrategy"] == strategy
    assert spec["template"]["metadata"]["annotations"]["a"] == "b"
    assert labels.items() >= spec["selector"]["matchLabels"].items() | {("team", "edge")}
    assert {
        resource["metadata"]["labels"]["app.kubernetes.io/instance"] for resource in objects
    } == {"pop"}
    assert any(resource["metadata"]["labels"].get("release") == "metrics" for resource in objects)


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"image": {"tag": "1"}},
        {"image": "a", "updateStrategy": {"rollingUpdate": {"maxSurge": 1}}},
    ],
)
def test_wrong_values_are_refused(values):
    with pytest.raises(ValueError, match=r"image|maxSurge"):
        render(values)


def test_it_works_as_a_subchart(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts" / CHART.name)
    (tmp_path / "templates").mkdir()
    (tmp_path / "templates" / "_helpers.tpl").write_text('{{- define "image" }}other{{ end }}')
    dependency = {"name": CHART.name, "version": "*", "condition": f"{CHART.name}.enabled"}
    parent = {"apiVersion": "v2", "name": "all", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    objects = render({CHART.name: {"enabled": True, "image": "ours"}}, tmp_path)
    assert agents(objects)["template"]["spec"]["containers"][0]["image"] == "ours"
    assert render({CHART.name: {"enabled": False}}, tmp_path) == []


def test_containers_that_use_bpf_have_the_selinux_type_for_it():
    containers = agents(render({"image": "ours"}))["template"]["spec"]["containers"]
    assert [container["securityContext"]["seLinuxOptions"] for container in containers] == [
        {"type": "spc_t"}
    ] * 2
