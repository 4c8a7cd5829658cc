# SPDX-License-Identifier: BSD-2-Clause
"""Tests the controller and the janitor against a fake API server, with the real client library."""

from __future__ import annotations

import asyncio
import base64
import os
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from msgspec import convert

from pyxdp_gossip.agent.announce.facts import Facts
from pyxdp_gossip.agent.announce.policy import Decision, decide
from pyxdp_gossip.agent.kubernetes import controller, janitor, mirror, models, removal, secret
from pyxdp_gossip.agent.kubernetes.controller import Controller
from pyxdp_gossip.agent.kubernetes.desired import (
    KEEP,
    SERVICE_NAME,
    Backends,
    Selected,
    admit,
    select,
)
from pyxdp_gossip.agent.kubernetes.files import AgentFiles
from pyxdp_gossip.agent.kubernetes.labels import BOOT, READY
from pyxdp_gossip.agent.kubernetes.mirror import NAME
from pyxdp_gossip.agent.kubernetes.reports import Pod
from pyxdp_gossip.agent.log.adapter import log_of
from pyxdp_gossip.config.config import SERVICES_MAX, Config
from pyxdp_gossip.config.key_file import generate_key_line
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service
from tests.unit.agent.kubernetes.fake_api import FakeApi
from tests.waiting import wait_for

OWN = ip_address("10.8.0.11")
NODE_INFO = dict.fromkeys(
    ("architecture", "containerRuntimeVersion", "kernelVersion", "kubeProxyVersion",
     "kubeletVersion", "machineID", "operatingSystem", "osImage", "systemUUID"), "x"
)  # fmt: skip


def balancer(vip: str, keep: str | None = "true", **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"namespace": "default", "annotations": {KEEP: keep} if keep else {}},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}], **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": vip}]}},
    }


def booted(boot_id: str) -> dict[str, Any]:
    conditions = [{"type": "Ready", "status": "True"}]
    return {"status": {"nodeInfo": NODE_INFO | {"bootID": boot_id}, "conditions": conditions}}


def announced(**labels: str) -> dict[str, Any]:
    metadata = {"labels": {READY: "true", **labels}, "annotations": {BOOT: "one"}}
    return {"metadata": metadata, **booted("one")}


def endpoints(service: str, *ends: tuple[str, str, bool]) -> dict[str, Any]:
    """Returns an EndpointSlice. Each end is an address, a node, and whether the pod is ready."""
    return {
        "metadata": {"namespace": "default", "labels": {SERVICE_NAME: service}},
        "addressType": "IPv4",
        "endpoints": [
            {"addresses": [address], "nodeName": node, "conditions": {"ready": up, "serving": up}}
            for address, node, up in ends
        ],
    }


def service_from(manifest: dict[str, Any]) -> models.Service:
    return convert(manifest, models.Service)


def services_of(objects: Any, node: Any, *, keep_all: bool) -> set[Service]:
    return {
        service for each in select(objects, node, keep_all=keep_all) for service in each.services
    }


class FakeKernel:
    """Has a route that leads 198.51.100.66 away, and rules of kube-proxy unless .77 is a VIP."""

    def unreachable(self, services: Any) -> dict[Service, str]:
        return {service: "a route" for service in services if str(service.vip) == "198.51.100.66"}

    def has_unknown_data_plane(self, services: Any) -> bool:
        return any(str(service.vip) == "198.51.100.77" for service in services)


class FakeAgent:
    def __init__(self, config: Path) -> None:
        self._config = config
        self.is_ready = self.is_draining = False
        self.members: list[dict[str, Any]] = []
        self.vips: list[str] = []
        self.backends: Any = None
        self.hangs = False

    @property
    def label(self) -> bool | None:
        facts = Facts(1, is_synced=self.is_ready, is_draining=self.is_draining)
        return decide(facts, [], Decision()).label.value

    def reload(self) -> dict[str, Any]:
        self.vips = [str(service.vip) for service in Config.load(self._config).services]
        return {}

    def set_backends(self, *, gone: Any, unserved: Any) -> None:
        self.backends = list(map(str, gone)), list(map(str, unserved))

    def status(self) -> dict[str, Any]:
        if self.hangs:
            raise RuntimeError("no reply")
        state = {"ready": self.is_ready, "draining": self.is_draining, "members": self.members}
        return state | {"sessions": 7, "problems": [{"code": "alone", "text": "no gossip"}]}

    def forget(self, host: int) -> None:
        self.members = [member for member in self.members if member["host"] != host]


@pytest.fixture
def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeApi]:
    for module, name in (
        (controller, "STEP_S"),
        (controller, "STATUS_INTERVAL_S"),
        (controller, "RECHECK_S"),
        (janitor, "STEP_S"),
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

        def make(folder: str = "run", waits: bool = True) -> tuple[Controller, FakeAgent]:
            files = AgentFiles(tmp_path / folder, {}, OWN, "eth0")
            arguments = Pod("agent", "uid", "edge", OWN), files, FakeKernel(), log_of(None)
            made = stack.enter_context(Controller(api.client(), *arguments, keep_all=False))
            agent = FakeAgent(made.config)
            if waits:
                wait_for(lambda: made.check() or made.is_current.is_set(), "the files")
                agent.reload()
                made.agent = agent
            return made, agent

        yield make


def has_label(api: FakeApi) -> bool:
    return READY in api.objects["nodes"]["edge"]["metadata"]["labels"]


def lease(api: FakeApi) -> tuple[str, str]:
    """Returns the Lease's label `ready` and its problems."""
    metadata = wait_for(lambda: api.objects["leases"].get("edge"), "the lease")["metadata"]
    return metadata["labels"]["ready"], metadata["annotations"]["problems"]


def texts(*objects: dict[str, Any], keep_all: bool = False) -> set[str]:
    return set(map(str, services_of(map(service_from, objects), OWN, keep_all=keep_all)))


@pytest.mark.parametrize(
    ("keep", "keep_all", "is_kept"),
    [
        ("true", False, True),
        (None, False, False),
        (None, True, True),
        ("false", True, False),
        ("True", False, True),
        (" true", False, True),
    ],
)
def test_service_is_selected_by_its_annotation_or_the_setting(
    keep: str | None, keep_all: bool, is_kept: bool
) -> None:
    assert bool(texts(balancer("198.51.100.1", keep), keep_all=keep_all)) == is_kept


def test_services_are_the_usable_addresses_and_ports() -> None:
    ports = [{"port": 53, "protocol": "UDP"}, {"port": 9, "protocol": "SCTP"}]
    manifest = balancer(
        "2001:db8::1", ports=ports, externalIPs=["192.0.2.1", "239.0.0.1", "010.0.0.1"]
    )
    ingress = [{"hostname": "lb.example"}, {"ip": "192.0.2.9", "ipMode": "Proxy"}]
    manifest["status"]["loadBalancer"]["ingress"] += ingress
    assert texts(manifest, manifest) == {"udp [2001:db8::1]:53", "udp 192.0.2.1:53"}


@pytest.mark.parametrize(
    ("keys", "plane"),
    [
        ({}, "xdp"),
        ({"cpus": [1]}, "xdp"),
        ({"mode": "zero-copy"}, "xsk"),
        ({"plane": "xsk"}, "xsk"),
    ],
)
def test_xdp_program_forwards_unless_loops_are_asked_for(keys, plane, tmp_path) -> None:
    files = AgentFiles(tmp_path, {"dataplane": keys}, OWN, "eth0")
    assert files.without_services().dataplane.plane == plane


@pytest.mark.parametrize(
    ("settings", "hand_off", "check"),
    [
        ({}, True, "http://10.8.0.11:32000/healthz"),
        ({"dataplane": {"hand_off": False}}, False, None),
        ({"dataplane": {"hand_off": "false"}}, False, None),
        ({"announce": {"table": 7}}, True, None),
    ],
)
def test_hand_off_checks_the_health_port_of_kube_proxy(settings, hand_off, check, tmp_path) -> None:
    files = AgentFiles(tmp_path, settings, OWN, "eth0")
    service = service_from(balancer("198.51.100.1", healthCheckNodePort=32000))
    files.services = list(services_of([service], OWN, keep_all=False))
    files.write()
    config = Config.load(files.config, with_keys=False)
    assert (config.dataplane.hand_off, {service.check for service in config.services}) == (
        hand_off,
        {check},
    )


def test_a_service_is_skipped_whole_and_displaces_none_that_is_kept() -> None:
    sizes = {"small": 1, "medium": 200, "large": SERVICES_MAX - 100, "huge": SERVICES_MAX + 1}
    objects = [
        balancer(f"198.51.100.{number}", ports=[{"port": 1 + port} for port in range(size)])
        for number, size in enumerate(sizes.values(), 1)
    ]
    selected = select(map(service_from, objects), OWN, keep_all=False)

    def kept(present: Any) -> set[int]:
        return {len(admitted.services) for admitted in admit(selected, present, {})} - {0}

    assert kept(()) == {sizes["small"], sizes["medium"]}
    assert kept(selected[2].services) == {sizes["small"], sizes["large"]}


def test_growing_service_takes_no_place_of_a_larger_one() -> None:
    def selected(*sizes: int) -> list[Selected]:
        objects = [
            balancer(f"198.51.100.{number}", ports=[{"port": 1 + port} for port in range(size)])
            for number, size in enumerate(sizes, 1)
        ]
        return select(map(service_from, objects), OWN, keep_all=False)

    def admitted(size: int) -> list[tuple[int, bool]]:
        found = admit(selected(size, large), present, {})
        return [(len(admitted.services), bool(admitted.obstacle)) for admitted in found]

    large = SERVICES_MAX - 100
    present = {service for each in selected(10, large) for service in each.services}
    assert admitted(100) == [(100, False), (large, False)]
    assert admitted(101) == [(10, True), (large, False)]


def test_each_skipped_service_gets_one_event_and_the_others_are_kept(
    api: FakeApi, start: Start
) -> None:
    api.put("services", "routed", balancer("198.51.100.66"))
    api.put("services", "misspelt", balancer("198.51.100.3", keep="yes"))
    api.put("services", "sctp", balancer("198.51.100.4", ports=[{"port": 9, "protocol": "SCTP"}]))
    api.put("services", "pending", balancer("198.51.100.5") | {"status": {}})
    _, agent = start("a")
    start("b")
    api.put("services", "later", balancer("198.51.100.77"))
    wait_for(lambda: agent.vips == ["198.51.100.1", "198.51.100.77"], "the later Service")
    wait_for(lambda: "unknown_data_plane" in lease(api)[1], "the check of the rules")
    wait_for(lambda: len(api.objects["events"]) >= 3, "the Events")
    reasons = [
        (event["involvedObject"]["name"], event["reason"])
        for event in api.objects["events"].values()
    ]
    assert sorted(reasons) == [(name, "NotKept") for name in ("misspelt", "routed", "sctp")]
    assert "service_skipped" in lease(api)[1]


def test_backends_follow_the_slices_and_outlast_the_agent(api: FakeApi, start: Start) -> None:
    here, there = ("10.244.1.2", "edge"), ("10.244.2.2", "other")
    api.put("services", "web", {"spec": {"externalTrafficPolicy": "Local"}})
    api.put("endpointslices", "w", endpoints("web", (*here, True), (*there, True)))
    made, agent = start()
    wait_for(lambda: agent.backends == ([], []), "the first state")
    api.put("endpointslices", "w", endpoints("web", (*here, False), (*there, True)))
    wait_for(lambda: agent.backends == ([], ["tcp 198.51.100.1:80"]), "the terminating pod")
    made.agent = None
    api.put("endpointslices", "w", endpoints("web", (*there, True)))
    _, agent = start()
    wait_for(lambda: agent.backends == ([here[0]], ["tcp 198.51.100.1:80"]), "the pod's end")
    api.put("endpointslices", "w", endpoints("web", (*here, True), (*there, True)))
    wait_for(lambda: agent.backends == ([], []), "a new pod with that address")


@pytest.mark.parametrize("is_listed", [True, False], ids=["list", "watch"])
def test_unused_field_makes_no_object_unreadable(api: FakeApi, start: Start, is_listed) -> None:
    def put() -> None:
        shop = balancer("198.51.100.2")
        shop["status"]["conditions"] = [{"type": "Error", "lastTransitionTime": None}]
        shop["metadata"]["annotations"]["note"] = "next\x85line"
        api.put("services", "shop", shop)
        for plural, name in (("nodes", "edge"), ("secrets", NAME), ("daemonsets", NAME)):
            api.put(
                plural, name, {"metadata": {"managedFields": [{"time": "0000-01-01T00:00:00Z"}]}}
            )

    if is_listed:
        put()
    made, agent = start()
    if not is_listed:
        wait_for(lambda: len(api.watches) == 5, "the watches")
        put()
    agent.is_ready = True
    wait_for(lambda: agent.vips == ["198.51.100.1", "198.51.100.2"], "both Services")
    wait_for(lambda: has_label(api), "the label")
    assert sum("/services" in path and "watch" not in path for _, path in api.requests) == 1
    api.put("nodes", "edge", {"metadata": {"labels": {"role": None}}})
    assert made.leaves_for_good()


def test_unreadable_service_costs_only_itself_and_is_reported(
    api: FakeApi, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    api.put("services", "listed", balancer("198.51.100.2", ports=7))
    _, agent = start()
    wait_for(lambda: "the Service default/listed cannot be read" in lease(api)[1], "the report")
    api.put("services", "later", balancer("198.51.100.3"))
    api.put("services", "web", {"spec": {"ports": 7}})
    wait_for(lambda: agent.vips == ["198.51.100.3"], "the later Service")
    api.expire_watches()
    wait_for(lambda: any(plural == "services" for plural, _ in api.watches), "the next list")
    assert caplog.text.count("default/listed cannot be read") == 1
    api.put("services", "web", balancer("198.51.100.1"))
    api.delete("services", "listed")
    wait_for(lambda: agent.vips == ["198.51.100.1", "198.51.100.3"], "the corrected Service")
    wait_for(lambda: "cannot be read" not in lease(api)[1], "the end of the report")


def test_pods_of_an_unreadable_slice_do_not_count_as_gone(api: FakeApi, start: Start) -> None:
    api.put("endpointslices", "w", endpoints("web", ("10.244.1.2", "edge", True)))
    made, agent = start()
    wait_for(lambda: made._files.backends, "the pod")
    api.put("endpointslices", "w", {"endpoints": 7})
    wait_for(lambda: "EndpointSlice default/w cannot be read" in lease(api)[1], "the report")
    agent.backends = None
    assert wait_for(lambda: agent.backends, "the next update") == ([], [])


def test_lists_are_paged_and_wait_as_long_as_the_server_asks(
    api: FakeApi, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "PAGE", 2)
    for number in range(2, 6):
        api.put("services", f"s{number}", balancer(f"198.51.100.{number}"))
    api.status, api.retry_after = 429, 1
    made, _ = start(waits=False)

    def lists() -> list[float]:
        return [at for at, path in api.requests if "/services" in path and "watch" not in path]

    wait_for(lambda: len(lists()) >= 2, "the second attempt")
    api.status = 0
    wait_for(made.is_current.is_set, "the files")
    assert lists()[1] - lists()[0] >= 1
    assert sum("continue=" in path for _, path in api.requests) == 2
    assert len(Config.load(made.config).services) == 5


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


def test_secret_from_a_windows_editor_is_read_and_needs_no_second_reload(tmp_path: Path) -> None:
    line = generate_key_line(os.urandom, 1)
    data = base64.b64encode(f"# Z\xfcrich\r\n{line}\r\n".encode("utf-8-sig")).decode()
    files = AgentFiles(tmp_path, {}, OWN, "eth0")
    files.key = secret.key_of(models.Secret(data={secret.KEY_FIELD: data}), line)
    assert [files.write(), files.write()] == [True, False]
    assert AgentFiles(tmp_path, {}, OWN, "eth0").key == files.key


def test_emptied_secret_gets_the_key_that_is_in_use(api: FakeApi, start: Start) -> None:
    start()
    before = api.objects["secrets"][NAME]["data"]
    api.put("secrets", NAME, {"data": None})
    assert wait_for(lambda: api.objects["secrets"][NAME].get("data"), "the key") == before


def test_deleted_secret_is_restored_as_helms_own(api: FakeApi, start: Start) -> None:
    annotations = {"meta.helm.sh/release-name": "pop"}
    api.put("daemonsets", NAME, {"metadata": {"annotations": annotations | {"other": "x"}}})
    start()
    before = api.objects["secrets"][NAME]["data"]
    api.delete("secrets", NAME)
    restored = wait_for(lambda: api.objects["secrets"].get(NAME), "the Secret")
    assert (restored["data"], restored["metadata"]["annotations"]) == (before, annotations)


def test_agent_without_a_key_makes_none_while_another_agent_runs(
    api: FakeApi, start: Start
) -> None:
    api.put("endpointslices", "a", endpoints(NAME, ("10.8.0.12", "other", True)))
    made, _ = start(waits=False)
    wait_for(lambda: "restore the key" in lease(api)[1], "the reason in the Lease")
    assert (lease(api)[0], api.objects["secrets"][NAME].get("data")) == ("false", None)
    api.put("endpointslices", "a", endpoints(NAME, ("10.8.0.12", "other", False)))
    wait_for(made.is_current.is_set, "a new key")


def test_foreign_key_is_reported_and_blocks_no_reload(api: FakeApi, start: Start) -> None:
    made, agent = start()
    before = Config.load(made.config).gossip.keys
    api.put("secrets", NAME, {"stringData": {"gossip.key": generate_key_line(os.urandom, 1)}})
    wait_for(lambda: "none of the keys" in lease(api)[1], "the problem")
    api.put("services", "other", balancer("198.51.100.2"))
    wait_for(lambda: len(agent.vips) == 2, "the reload")
    assert Config.load(made.config).gossip.keys == before


def test_services_and_members_follow_the_api(api: FakeApi, start: Start) -> None:
    made, agent = start()
    ends = [(address, "node", False) for address in ("10.8.0.12", str(OWN), "fd08::12")]
    api.put("endpointslices", "a", endpoints(NAME, *ends))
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
    wait_for(lambda: len(api.watches) == 5, "the watches")
    api.status = 503
    api.expire_watches()
    api.objects["services"].clear()
    successor = AgentFiles(tmp_path / "run", {}, OWN, "eth0")
    assert (agent.vips, len(successor.services), bool(successor.key)) == (["198.51.100.1"], 1, True)
    api.rotate_token("second")
    api.status = 0
    wait_for(lambda: agent.vips == [], "the deletion")


def test_next_watch_begins_at_the_last_bookmark(
    api: FakeApi, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "WATCH_S", 0.2)
    _, agent = start()
    api.put("events", "unrelated", {})
    version = api.version

    def has_advanced() -> bool:
        paths = [path for _, path in api.requests if "/services" in path]
        return any(int(number) >= version for number in re.findall(r"Version=(\d+)", paths[-1]))

    wait_for(has_advanced, "a watch from a later version")
    assert sum("/services" in path and "watch" not in path for _, path in api.requests) == 1
    api.put("services", "later", balancer("198.51.100.2"))
    wait_for(lambda: agent.vips == ["198.51.100.1", "198.51.100.2"], "the later Service")


def test_label_and_lease_follow_the_agent(api: FakeApi, start: Start) -> None:
    _, agent = start()
    wait_for(lambda: api.objects["leases"], "the lease")
    assert not has_label(api)
    agent.is_ready = True
    wait_for(lambda: has_label(api), "the label")
    expected = {"ready": "true", "sessions": "7", "problems": "1"}
    wait_for(lambda: api.objects["leases"]["edge"]["metadata"]["labels"] == expected, "the lease")
    agent.hangs = True
    wait_for(lambda: lease(api)[0] == "false", "the Lease of an agent that hangs")
    assert has_label(api)
    agent.hangs, agent.is_ready, agent.is_draining = False, False, True
    wait_for(lambda: not has_label(api), "the drain")


@pytest.mark.parametrize(
    ("event", "leaves", "keeps_label"),
    [
        ("restart", False, True),
        ("outage", False, True),
        ("token invalid", False, True),
        ("revoked", True, True),
        ("deleted", True, False),
        ("deselected", True, False),
        ("all deselected", True, True),
        ("deselected with the only pod", True, True),
    ],
)
@pytest.mark.slow
def test_agent_leaves_only_if_no_pod_will_follow(
    api: FakeApi, start: Start, monkeypatch, event: str, leaves: bool, keeps_label: bool
) -> None:
    if event == "outage":
        monkeypatch.setattr(controller, "REMOVAL_TIMEOUT_S", 0.1)
    node = "edge" if event == "deselected with the only pod" else "other"
    api.put("services", "web", {"spec": {"externalTrafficPolicy": "Local"}})
    api.put("endpointslices", "w", endpoints("web", ("10.244.1.2", node, True)))
    made, agent = start()
    agent.is_ready = True
    wait_for(lambda: has_label(api) and agent.backends, "the label")
    api.put("nodes", "other", announced(role="typo" if event == "all deselected" else "edge"))
    api.status = {"outage": 503, "revoked": 403, "token invalid": 401}.get(event, 0)
    if "deselected" in event:
        api.put("nodes", "edge", {"metadata": {"labels": {"role": None}}})
    elif event == "deleted":
        api.put("daemonsets", NAME, {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
    assert made.leaves_for_good() == leaves
    assert has_label(api) == keeps_label
    assert made.config.with_name("gossip.key").exists() != leaves


@pytest.mark.parametrize(
    ("method", "plural", "status"),
    [("GET", "daemonsets", 429), ("GET", "nodes", 503), ("PATCH", "nodes", 409)],
)
def test_agent_leaves_although_a_request_fails(
    api: FakeApi, start: Start, method: str, plural: str, status: int
) -> None:
    made, agent = start()
    agent.is_ready = True
    wait_for(lambda: has_label(api), "the label")
    api.put("daemonsets", NAME, {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
    api.fails_once[method, plural] = status
    assert made.leaves_for_good()
    assert not has_label(api)
    assert not api.fails_once


def test_agent_stays_if_a_starting_api_server_forbids_a_request(api: FakeApi, start: Start) -> None:
    made, _ = start()
    api.fails_once = {("GET", "daemonsets"): 503, ("GET", "nodes"): 403}
    assert not made.leaves_for_good()
    assert not api.fails_once


@pytest.mark.parametrize(
    ("key", "operator", "values", "is_selected"),
    [
        ("cores", "In", ["4", "8"], True),
        ("cores", "NotIn", ["8"], False),
        ("absent", "NotIn", ["8"], True),
        ("absent", "Exists", None, False),
        ("absent", "DoesNotExist", None, True),
        ("cores", "Gt", ["4"], True),
        ("cores", "Lt", ["4"], False),
        ("absent", "Lt", ["4"], False),
    ],
)
def test_required_node_affinity_is_evaluated(key, operator, values, is_selected) -> None:
    term = {"matchExpressions": [{"key": key, "operator": operator, "values": values}]}
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    pod = convert({"affinity": {"nodeAffinity": required}}, models.PodSpec)
    node = convert({"metadata": {"labels": {"cores": "8"}}}, models.Node)
    assert removal.selects(pod, node) == is_selected


@pytest.mark.parametrize(
    ("taint", "toleration", "leaves"),
    [
        ("tier=5:NoSchedule", None, True),
        ("tier=5:NoExecute", None, True),
        ("tier=5:PreferNoSchedule", None, False),
        ("tier=5:NoExecute", {"operator": "Exists"}, False),
        ("tier=5:NoExecute", {"operator": "Exists", "effect": "NoSchedule"}, True),
        ("tier=5:NoSchedule", {"key": "other", "operator": "Exists"}, True),
        ("tier=5:NoSchedule", {"key": "tier", "value": "5", "effect": "NoSchedule"}, False),
        ("tier=5:NoSchedule", {"key": "tier", "operator": "Equal"}, True),
        ("tier=:NoSchedule", {"key": "tier"}, False),
        ("tier=5:NoSchedule", {"key": "tier", "operator": "Gt", "value": "4"}, False),
        ("tier=5:NoSchedule", {"key": "tier", "operator": "Lt", "value": "4"}, True),
        ("node.kubernetes.io/unschedulable=:NoSchedule", None, False),
        ("node.kubernetes.io/not-ready=:NoSchedule", None, False),
        ("node.kubernetes.io/unreachable=:NoExecute", None, False),
        ("node.kubernetes.io/network-unavailable=:NoSchedule", None, False),
    ],
)
def test_agent_leaves_if_a_taint_excludes_its_successor(api, taint, toleration, leaves) -> None:
    async def check() -> tuple[bool, bool]:
        async with api.client() as client:
            return await removal.check(client, "edge", Backends((), ()))

    fields = dict(zip(("key", "value", "effect"), re.split("[=:]", taint), strict=True))
    api.put("nodes", "edge", announced() | {"spec": {"taints": [fields]}})
    pod = {"tolerations": toleration and [toleration]}
    api.put("daemonsets", NAME, {"spec": {"template": {"spec": pod}}})
    assert asyncio.run(check()) == (leaves, False)  # The last announced node keeps its label.
    api.put("nodes", "other", announced(role="edge"))
    assert asyncio.run(check()) == (leaves, leaves)


@pytest.mark.parametrize("deleted_at", [None, "2026-01-01T00:00:00Z"])
def test_agent_on_a_tainted_node_leaves_only_with_its_pod(api, start, deleted_at) -> None:
    made, _ = start()
    api.put("nodes", "edge", {"spec": {"taints": [{"key": "tier", "effect": "NoSchedule"}]}})
    api.put("pods", "agent", {"metadata": {"deletionTimestamp": deleted_at}})
    assert made.leaves_for_good() == bool(deleted_at)


def with_janitor(api: FakeApi, steps: Callable[[], None]) -> None:
    async def run() -> None:
        async with api.client() as client:
            task = asyncio.create_task(janitor.run(client, log_of(None)))
            await asyncio.to_thread(wait_for, lambda: len(api.watches) == 2, "the watches")
            await asyncio.to_thread(steps)
            task.cancel()

    asyncio.run(run())


def test_janitor_removes_the_label_after_a_reboot_unless_it_is_the_last(api: FakeApi) -> None:
    def labelled() -> set[str]:
        return {
            name
            for name, node in api.objects["nodes"].items()
            if READY in node["metadata"]["labels"]
        }

    def reboot() -> None:
        api.put("nodes", "edge", booted("two"))
        wait_for(lambda: labelled() == {"other"}, "the removal")
        api.put("nodes", "other", booted("two"))
        api.put("leases", "x", {"spec": {"leaseDurationSeconds": 1}})
        wait_for(
            lambda: api.objects["leases"]["x"]["metadata"].get("labels"), "the Lease to expire"
        )
        assert api.objects["leases"]["x"]["metadata"]["labels"]["ready"] == "false"
        assert labelled() == {"other"}
        api.put("nodes", "edge", announced())
        wait_for(lambda: labelled() == {"edge"}, "the removal, now that another node is announced")

    for name in ("edge", "other"):
        api.put("nodes", name, announced())
    with_janitor(api, reboot)


def test_unreadable_node_or_lease_stops_no_janitor_or_removal(api: FakeApi) -> None:
    def labels_of(plural: str, name: str) -> Any:
        return api.objects[plural][name]["metadata"].get("labels")

    def reboot() -> None:
        api.put("nodes", "edge", booted("two"))
        api.put("leases", "x", {"spec": {"leaseDurationSeconds": 1}})
        wait_for(lambda: not has_label(api) and labels_of("leases", "x"), "both corrections")

    async def remove() -> None:
        async with api.client() as client:
            assert (await removal.check(client, "other", None))[0]
            api.delete("daemonsets", NAME)
            await janitor.uninstall(client, log_of(None))

    api.put("nodes", "odd", announced() | {"status": {"conditions": 7}})
    api.put("leases", "odd", {"spec": {"leaseDurationSeconds": "long"}})
    for name in ("edge", "other"):
        api.put("nodes", name, announced())
    with_janitor(api, reboot)
    asyncio.run(remove())
    assert not labels_of("nodes", "odd")


@pytest.mark.parametrize("manager", ["helm", "helm-controller", "kubectl-client-side-apply"])
def test_hook_runs_only_for_helm(api: FakeApi, manager: str) -> None:
    async def ask() -> bool:
        async with api.client() as client:
            return await janitor.is_created_by_helm(client, "hook")

    fields = [{"manager": manager}, {"manager": "kube-controller-manager"}]
    api.put("jobs", "hook", {"metadata": {"managedFields": fields}})
    assert asyncio.run(ask()) == manager.startswith("helm")
