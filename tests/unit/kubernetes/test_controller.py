# SPDX-License-Identifier: BSD-2-Clause
"""Tests the controller and the janitor against a fake API server, with the real client library."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from lightkube.resources import core_v1

from pyxdp_gossip.config.config import SERVICES_MAX, Config
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.kubernetes import controller, janitor, mirror
from pyxdp_gossip.kubernetes.controller import NAME, Controller, Pod
from pyxdp_gossip.kubernetes.desired import KEEP, services_of, within_limit
from pyxdp_gossip.kubernetes.files import AgentFiles
from pyxdp_gossip.kubernetes.labels import BOOT, READY
from pyxdp_gossip.log.adapter import log_of
from pyxdp_gossip.session import Service
from tests.unit.kubernetes.fake_api import FakeApi
from tests.waiting import wait_for

OWN = ip_address("10.8.0.11")
NODE_INFO = dict.fromkeys(
    ("architecture", "containerRuntimeVersion", "kernelVersion", "kubeProxyVersion",
     "kubeletVersion", "machineID", "operatingSystem", "osImage", "systemUUID"), "x"
)  # fmt: skip


def balancer(vip: str, keep: str | None = "true", **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"annotations": {KEEP: keep} if keep else {}},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}], **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": vip}]}},
    }


def booted(boot_id: str) -> dict[str, Any]:
    return {"status": {"nodeInfo": NODE_INFO | {"bootID": boot_id}}}


class FakeAgent:
    def __init__(self, config: Path) -> None:
        self._config = config
        self.is_ready = self.is_draining = False
        self.members: list[dict[str, Any]] = []
        self.vips: list[str] = []

    def reload(self) -> dict[str, Any]:
        self.vips = [str(one.vip) for one in Config.load(self._config).services]
        return {}

    def status(self) -> dict[str, Any]:
        state = {"ready": self.is_ready, "draining": self.is_draining, "members": self.members}
        return state | {"sessions": 7, "problems": [{"code": "alone", "text": "no gossip"}]}

    def forget(self, host: int) -> None:
        self.members = [one for one in self.members if one["host"] != host]


@pytest.fixture
def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeApi]:
    for module, name in (
        (controller, "STEP_S"),
        (controller, "STATUS_INTERVAL_S"),
        (mirror, "RETRY_MIN_S"),
    ):
        monkeypatch.setattr(module, name, 0.02)
    monkeypatch.setattr(mirror, "RETRY_MAX_S", 0.1)
    with FakeApi(tmp_path / "token") as made:
        made.put("secrets", NAME, {})
        made.put("nodes", "edge", {"metadata": {"labels": {"role": "edge"}}, **booted("one")})
        pod = {"containers": [], "nodeSelector": {"role": "edge"}}
        made.put("daemonsets", NAME, {"spec": {"selector": {}, "template": {"spec": pod}}})
        made.put("services", "web", balancer("198.51.100.1"))
        yield made
        made.expire_watches()
        made.shutdown()


Start = Callable[..., tuple[Controller, FakeAgent]]


@pytest.fixture
def start(api: FakeApi, tmp_path: Path) -> Iterator[Start]:
    with ExitStack() as stack:

        def make(folder: str = "run") -> tuple[Controller, FakeAgent]:
            files = AgentFiles(tmp_path / folder, {}, OWN, "eth0")
            pod, log = Pod("agent", "uid", "edge", OWN), log_of(None)
            made = stack.enter_context(Controller(api.client(), pod, files, log, keep_all=False))
            made.agent = agent = FakeAgent(made.config)
            wait_for(lambda: made.check() or agent.vips, "the first reload")
            return made, agent

        yield make


def has_label(api: FakeApi) -> bool:
    return READY in api.objects["nodes"]["edge"]["metadata"]["labels"]


def texts(*objects: dict[str, Any], keep_all: bool = False) -> set[str]:
    return set(
        map(str, services_of(map(core_v1.Service.from_dict, objects), OWN, keep_all=keep_all))
    )


@pytest.mark.parametrize(
    ("keep", "keep_all", "is_kept"),
    [("true", False, True), (None, False, False), (None, True, True), ("false", True, False)],
)
def test_service_is_selected_by_its_annotation_or_the_setting(
    keep: str | None, keep_all: bool, is_kept: bool
) -> None:
    assert bool(texts(balancer("198.51.100.1", keep), keep_all=keep_all)) == is_kept


def test_services_are_the_usable_addresses_and_ports() -> None:
    ports = [{"port": 53, "protocol": "UDP"}, {"port": 9, "protocol": "SCTP"}]
    one = balancer("2001:db8::1", ports=ports, externalIPs=["192.0.2.1", "239.0.0.1", "010.0.0.1"])
    ingress = [{"hostname": "lb.example"}, {"ip": "192.0.2.9", "ipMode": "Proxy"}]
    one["status"]["loadBalancer"]["ingress"] += ingress
    assert texts(one, one) == {"udp [2001:db8::1]:53", "udp 192.0.2.1:53"}


@pytest.mark.parametrize(
    ("settings", "hand_off", "check"),
    [
        ({}, True, "http://10.8.0.11:32000/healthz"),
        ({"dataplane": {"hand_off": False}}, False, None),
        ({"announce": {"table": 7}}, True, None),
    ],
)
def test_hand_off_checks_the_health_port_of_kube_proxy(settings, hand_off, check, tmp_path) -> None:
    files = AgentFiles(tmp_path, settings, OWN, "eth0")
    service = core_v1.Service.from_dict(balancer("198.51.100.1", healthCheckNodePort=32000))
    files.services = list(services_of([service], OWN, keep_all=False))
    files.write()
    config = Config.load(files.config, with_keys=False)
    assert (config.dataplane.hand_off, {one.check for one in config.services}) == (
        hand_off,
        {check},
    )


def test_present_services_stay_when_there_are_too_many() -> None:
    wanted = [Service(OWN, port, "tcp") for port in range(1, 10_000)]
    chosen = within_limit(wanted, set(wanted[-10:]))
    assert len(chosen) == SERVICES_MAX
    assert set(wanted[-10:]) <= set(chosen)


@pytest.mark.parametrize(
    "settings", [{"service": []}, {"gossip": {"group": "x"}}, {"host": 1}, {"table": "x"}]
)
def test_wrong_settings_are_refused(settings: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(ConfigError):
        AgentFiles(tmp_path, settings, OWN, "eth0")


def test_agents_agree_on_one_new_key(start: Start) -> None:
    first, second = (Config.load(start(name)[0].config) for name in ("a", "b"))
    assert first.gossip.keys == second.gossip.keys
    assert (first.host.address, first.host.interface, first.gossip.expect) == (OWN, "eth0", 1)


def test_emptied_secret_gets_the_key_that_is_in_use(api: FakeApi, start: Start) -> None:
    start()
    before = api.objects["secrets"][NAME]["data"]
    api.put("secrets", NAME, {"data": None})
    assert wait_for(lambda: api.objects["secrets"][NAME].get("data"), "the key") == before


def test_services_and_members_follow_the_api(api: FakeApi, start: Start) -> None:
    made, agent = start()
    endpoints = [{"addresses": [one]} for one in ("10.8.0.12", str(OWN), "fd08::12")]
    api.put("endpointslices", "a", {"addressType": "IPv4", "endpoints": endpoints})
    api.put("services", "other", balancer("198.51.100.2"))
    api.delete("services", "web")
    wait_for(lambda: agent.vips == ["198.51.100.2"], "the reload")
    wait_for(lambda: made.config.with_name("members").read_text() == "10.8.0.12\n", "the members")
    dead = [{"host": n, "address": f"10.8.0.{n}", "state": "dead"} for n in (12, 13)]
    agent.members = dead
    wait_for(lambda: agent.members == dead[:1], "the host without a pod to be forgotten")


def test_deletion_is_noticed_after_an_outage_an_expired_watch_and_a_new_token(
    api: FakeApi, start: Start, tmp_path: Path
) -> None:
    _, agent = start()
    wait_for(lambda: len(api.watches) == 4, "the watches")
    api.status = 503
    api.expire_watches()
    api.objects["services"].clear()
    successor = AgentFiles(tmp_path / "run", {}, OWN, "eth0")
    assert (agent.vips, len(successor.services), bool(successor.key)) == (["198.51.100.1"], 1, True)
    api.rotate_token("second")
    api.status = 0
    wait_for(lambda: agent.vips == [], "the deletion")


def test_label_and_lease_follow_the_agent(api: FakeApi, start: Start) -> None:
    _, agent = start()
    wait_for(lambda: api.objects["leases"], "the lease")
    assert not has_label(api)
    agent.is_ready = True
    wait_for(lambda: has_label(api), "the label")
    expected = {"ready": "true", "sessions": "7", "problems": "1"}
    wait_for(lambda: api.objects["leases"]["edge"]["metadata"]["labels"] == expected, "the lease")
    agent.is_ready, agent.is_draining = False, True
    wait_for(lambda: not has_label(api), "the drain")


@pytest.mark.parametrize(("boot_id", "stays"), [("one", True), ("earlier", False)])
def test_starting_agent_keeps_only_the_label_of_this_boot(
    api: FakeApi, start: Start, boot_id: str, stays: bool
) -> None:
    api.put(
        "nodes", "edge", {"metadata": {"labels": {READY: "true"}, "annotations": {BOOT: boot_id}}}
    )
    start()
    wait_for(lambda: api.objects["leases"] and has_label(api) == stays, "the label's update")


@pytest.mark.parametrize(
    ("event", "leaves"),
    [
        ("restart", False),
        ("outage", False),
        ("deselected", True),
        ("deleted", True),
        ("revoked", True),
    ],
)
def test_agent_leaves_only_if_no_pod_will_follow(
    api: FakeApi, start: Start, event: str, leaves: bool
) -> None:
    made, agent = start()
    agent.is_ready = True
    wait_for(lambda: has_label(api), "the label")
    api.status = {"outage": 503, "revoked": 403}.get(event, 0)
    if event == "deselected":
        api.put("nodes", "edge", {"metadata": {"labels": {"role": None}}})
    elif event == "deleted":
        api.put("daemonsets", NAME, {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
    assert made.leaves_for_good() == leaves
    assert has_label(api) == (event not in ("deselected", "deleted"))
    assert made.config.with_name("gossip.key").exists() != leaves


def test_janitor_removes_the_label_only_after_a_reboot(api: FakeApi) -> None:
    async def reboot() -> None:
        async with api.client() as client:
            task = asyncio.create_task(janitor.remove_stale_labels(client, log_of(None)))
            await asyncio.to_thread(wait_for, lambda: api.watches, "the watch")
            assert has_label(api)
            api.put("nodes", "edge", booted("two"))
            await asyncio.to_thread(wait_for, lambda: not has_label(api), "the removal")
            task.cancel()

    api.put(
        "nodes", "edge", {"metadata": {"labels": {READY: "true"}, "annotations": {BOOT: "one"}}}
    )
    asyncio.run(reboot())
