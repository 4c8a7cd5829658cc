# SPDX-License-Identifier: BSD-2-Clause
"""Tests VIP announcements in a real routing table, and health checks against real listeners."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.announce.announcer import Announcer
from pyxdp_gossip.agent.announce.checks import checker
from pyxdp_gossip.agent.announce.checks.health_check import REFUSED, run_check
from pyxdp_gossip.agent.announce.facts import Facts, ServiceFacts
from pyxdp_gossip.agent.announce.policy import Decision, decide
from pyxdp_gossip.agent.announce.routes import reconcile, withdraw_all
from pyxdp_gossip.config.announce import AnnounceConfig, Target, parse_url
from pyxdp_gossip.linux.netlink.table_routes import routes_of
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.session import Service
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.commands import run_command
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

TABLE = 7946
HERE = ip_address("127.0.0.1")
VIPS = (ip_address("198.51.100.1"), ip_address("2001:db8:100::1"))


@pytest.fixture
def host(netns: Callable[[str], Namespace]) -> Namespace:
    made = netns()
    for vip in VIPS:
        made.ip(f"addr add {vip} dev lo")
    return made


def shown(host: Namespace) -> list[str]:
    """Returns the routes in the announcement table as `ip route` shows them."""
    text = "".join(host.ip(f"-{family} route show table all") for family in (4, 6))
    lines = [line for line in text.splitlines() if f"table {TABLE} " in line]
    return [line.partition(" pref ")[0].strip() for line in lines]


@pytest.mark.linux61
def test_change_of_metric_never_leaves_a_vip_without_a_route(host: Namespace) -> None:
    monitor = host.run(socket.socket, socket.AF_NETLINK, socket.SOCK_RAW, 0)
    with monitor:
        monitor.bind((0, 0x40 | 0x400))  # RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_ROUTE
        for metric in (100, 200):
            assert host.run(reconcile, TABLE, dict.fromkeys(VIPS, metric)).conflict == ""
        kinds = [int.from_bytes(monitor.recv(4096)[4:6], "little") for _ in range(6)]
    assert kinds == [24, 24, 24, 24, 25, 25], "RTM_NEWROUTE of all before RTM_DELROUTE"
    assert shown(host) == [
        f"blackhole 198.51.100.1 table {TABLE} proto 88 metric 200",
        f"blackhole 2001:db8:100::1 dev lo table {TABLE} proto 88 metric 200",
    ]


@pytest.mark.linux61
def test_routes_of_other_programs_are_never_touched(host: Namespace) -> None:
    host.ip(f"route add blackhole 198.51.100.1 table {TABLE} proto static metric 100")
    host.ip(f"route add blackhole 198.51.100.9 table {TABLE} proto bird")
    before = shown(host)
    trouble = host.run(reconcile, TABLE, {VIPS[0]: 100})
    assert "198.51.100.1" in trouble.conflict
    assert not trouble.added
    assert not host.run(withdraw_all, TABLE)
    assert shown(host) == before
    assert len(host.run(lambda: routes_of(TABLE, marked=False))) == 2


# ---- checks ----


class Answer(BaseHTTPRequestHandler):
    """A handler that replies with the status in the path, such as 200 for /200."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(int(self.path[1:]))
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppresses the request log."""


@contextmanager
def http_server(handler: type[Answer] = Answer, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


def failure(target: Target | None, timeout_s: float = WAIT_TIMEOUT_S) -> str:
    assert target is not None
    return str(asyncio.run(run_check(target, timeout_s, 0))).removeprefix(f"{target}: ")


@pytest.mark.needs
@pytest.mark.linux61
def test_tcp_check_is_invisible_to_the_proxy() -> None:
    """A TCP check never reaches accept(), because HAProxy would log each connection.

    It also leaves no socket in TIME_WAIT, which would use memory for a minute.
    """
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        where = proxy.getsockname()
        for _ in range(10):
            assert failure(Target("tcp", HERE, where[1])) == ""
        with socket.create_connection(where) as client:
            accepted, first = proxy.accept()
            accepted.close()
            assert first == client.getsockname()


class Named(Answer):
    """A handler that accepts only requests for www.example.com."""

    def do_GET(self) -> None:
        self.path = "/200" if self.headers["Host"] == f"www.example.com:{PORTS[-1]}" else "/421"
        super().do_GET()


PORTS: list[int] = []


@pytest.mark.needs
@pytest.mark.linux61
def test_http_check_sends_the_name_in_sni_and_host_header(tmp_path: Path) -> None:
    certificate, key = write_certificate(tmp_path)
    tls, fake_check = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    tls.load_cert_chain(certificate, key)

    def refuse_others(_socket: object, name: str | None, _context: object) -> int | None:
        fake_check.append(name)
        return None if name == "www.example.com" else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    tls.sni_callback = refuse_others
    with http_server(Named, tls) as port:
        PORTS.append(port)
        named = parse_url(f"https://www.example.com:{port}/health", HERE)
        assert failure(named) == ""
        assert failure(parse_url(f"https://127.0.0.1:{port}/health")).startswith("TLS")
    assert fake_check == ["www.example.com", None]
    with http_server(Named) as port:
        PORTS.append(port)
        assert failure(parse_url(f"http://www.example.com:{port}/", HERE)) == ""
        assert failure(parse_url(f"http://127.0.0.1:{port}/")) == "status 421"


@pytest.mark.needs
@pytest.mark.linux61
def test_failed_check_reports_the_reason() -> None:
    with http_server() as port, socket.create_server(("127.0.0.1", 0)) as mute:
        url, silent = f"http://127.0.0.1:{port}", mute.getsockname()[1]
        assert failure(Target("tcp", HERE, port)) == ""
        assert failure(parse_url(f"{url}/204")) == ""
        assert failure(parse_url(f"{url}/302")) == ""
        assert failure(parse_url(f"{url}/503")) == "status 503"
        assert failure(parse_url(f"https://127.0.0.1:{port}/")).startswith("TLS")
        assert failure(Target("tcp", HERE, silent)) == "", "its kernel takes connections"
        assert failure(parse_url(f"http://127.0.0.1:{silent}/"), 0.5).endswith(" 0.5 s")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # No other process can listen on this port meanwhile.
        assert failure(Target("tcp", HERE, closed.getsockname()[1])) == "connection refused"


@pytest.mark.needs
def test_response_that_is_not_http_suggests_its_causes() -> None:
    class Closes(Answer):
        def do_GET(self) -> None:
            self.close_connection = True

    with http_server(Closes) as port:
        assert "PROXY protocol, TLS or HTTP/2" in failure(parse_url(f"http://127.0.0.1:{port}/"))


# ---- routes and checks together ----


class Log:
    """A log that records the announcements and errors."""

    def __init__(self) -> None:
        self.announced: list[tuple[str, int | None]] = []
        self.errors: list[str] = []
        self.restored: list[str] = []

    def info(self, event: str, *, vip: str, metric: int | None = None, reason: str = "") -> None:
        self.announced.append((vip, metric))

    def warning(self, event: str, **values: Any) -> None:
        if event == "routes restored":
            self.restored.append(values["vips"])
        else:
            self.info(event, **values)

    def error(self, event: str, *, reason: str) -> None:
        self.errors.append(reason)


def listener(host: Namespace, vip: Address) -> socket.socket:
    family = socket.AF_INET if vip.version == 4 else socket.AF_INET6
    made = host.run(socket.socket, family, socket.SOCK_STREAM)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.bind((str(vip), 80))
    made.listen()
    return made


def follow(host: Namespace, announcer: Announcer) -> list[str]:
    """Applies the policy to the announcer's checks, as an agent does, and returns the routes."""
    results = announcer.results.items()
    services = tuple(ServiceFacts(None, service.vip, True, check) for service, check in results)
    facts = Facts(1, services, "withdraw", is_synced=True)
    announcer.set_routes(decide(facts, [], Decision(announcer.routes)).routes)
    return shown(host)


def test_deleted_route_is_restored_without_a_timer(
    host: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checker, "ACT_INTERVAL_S", 3600)
    host.run(reconcile, TABLE, dict.fromkeys(VIPS, 100))
    services, log = [Service(vip, 53, "udp") for vip in VIPS], Log()
    announcer = host.run(lambda: Announcer(AnnounceConfig(TABLE), services, 0, log))
    try:
        for vip in sorted(VIPS * 3, key=int):
            host.ip(f"-{vip.version} route flush table {TABLE}")
            wait_for(lambda: len(shown(host)) == 2, "its repair")
    finally:
        announcer.stop()
    assert not log.errors


@pytest.mark.linux61
def test_vip_is_withdrawn_with_its_service_and_flushed_routes_come_back(
    host: Namespace,
) -> None:
    services = [Service(vip, 80, "tcp") for vip in VIPS]
    config, log = AnnounceConfig(TABLE, fall=1, hold_down_s=0), Log()
    first, second = (listener(host, vip) for vip in VIPS)
    announcer = host.run(lambda: Announcer(config, services, 0, log))
    with first, second:
        wait_for(lambda: len(follow(host, announcer)) == 2, "both VIPs")
        first.close()
        wait_for(lambda: len(follow(host, announcer)) == 1, "the end of one")
        host.ip(f"-6 route flush table {TABLE}")
        wait_for(lambda: len(follow(host, announcer)) == 1, "its repair")
        with listener(host, VIPS[0]):
            wait_for(lambda: len(follow(host, announcer)) == 2, "its return")
            assert not announcer.close(withdraw=False)
            assert len(shown(host)) == 2, "a killed agent's stay as well"
            assert host.run(lambda: announcer.close(withdraw=True))
    assert shown(host) == []
    one, two = map(str, VIPS)
    assert sorted(log.announced[:2]) == [(one, 100), (two, 100)]
    assert log.announced[2:] == [(one, None), (one, 100)]
    assert log.restored == [two]


@pytest.mark.linux61
def test_hold_down_outlasts_a_reload_but_not_a_recheck(host: Namespace) -> None:
    service, config = Service(VIPS[0], 80, "tcp"), AnnounceConfig(TABLE, fall=1, hold_down_s=3600)
    with listener(host, VIPS[0]):
        first = host.run(lambda: checker.Checker(config, [service], 0, Log()))
        wait_for(lambda: first.results[service].is_up, "the first checks")
    wait_for(lambda: first.results[service].is_refused, "the failure")
    first.stop()
    with listener(host, VIPS[0]):
        second = host.run(lambda: checker.Checker(config, [service], 0, Log(), first))
        wait_for(lambda: second.results[service].has_passed, "the recovery")
        assert second.results[service].is_down
        second.recheck()
        wait_for(lambda: second.results[service].is_up, "the end of the hold-down")
    second.stop()


@pytest.mark.parametrize(
    ("first", "later", "is_repeated"),
    [("", "no response", False), ("", REFUSED, True), ("no response", "no response", True)],
)
def test_check_that_has_reached_the_proxy_does_not_time_out_twice_behind_dnat(
    host: Namespace, monkeypatch: pytest.MonkeyPatch, first: str, later: str, is_repeated: bool
) -> None:
    results = iter([first])

    async def scripted(_target, _timeout_s, _vrf, _on_connect, behind=None):
        return "repeated" if behind else next(results, later)

    monkeypatch.setattr(checker, "run_check", scripted)
    monkeypatch.setattr(checker.DnatTargets, "target", lambda *_: (HERE, 8080))
    service, config = Service(VIPS[0], 80, "tcp"), AnnounceConfig(TABLE, fall=1)
    running = host.run(lambda: checker.Checker(config, [service], 0, Log()))
    wait_for(lambda: running.results[service].is_down, "the failure")
    running.stop()
    assert running.results[service].failure == ("repeated" if is_repeated else later)


@pytest.mark.linux61
def test_announcer_survives_an_unexpected_error(
    host: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = iter([ZeroDivisionError("a bug"), None])

    async def fake_check(*_: Any) -> str:
        if error := next(answers, None):
            raise error
        return ""

    monkeypatch.setattr(checker, "run_check", fake_check)
    log = Log()
    announcer = host.run(
        lambda: Announcer(AnnounceConfig(TABLE), [Service(VIPS[0], 80, "tcp")], 0, log)
    )
    wait_for(lambda: "metric 100" in str(follow(host, announcer)), "the VIP")
    host.run(lambda: announcer.close(withdraw=True))
    assert any("ZeroDivisionError" in reason for reason in log.errors)


@pytest.mark.linux61
def test_vips_of_a_wildcard_listener_share_one_check(
    host: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    checked: set[Address] = set()

    async def tracked_check(target: Target, *more: Any) -> str | None:
        checked.add(target.address)
        return await run_check(target, *more)

    monkeypatch.setattr(checker, "run_check", tracked_check)
    host.ip("route add local 203.0.113.0/24 dev lo")
    shared, missing = [ip_address("203.0.113.0") + n for n in range(256)], ip_address("192.0.2.1")
    services = [Service(vip, 80, "tcp") for vip in (*shared, missing)]
    config = AnnounceConfig(TABLE, if_all_fail="withdraw")
    with host.run(socket.create_server, ("", 80)):
        announcer = host.run(lambda: Announcer(config, services, 0, Log()))
        wait_for(
            lambda: len(follow(host, announcer)) == len(shared) and missing in checked,
            "the local VIPs",
        )
    wait_for(lambda: not follow(host, announcer), "their withdrawal")
    announcer.close(withdraw=False)
    assert checked == {shared[0], missing}


@pytest.mark.linux61
def test_delay_of_the_agent_does_not_fail_a_check(host: Namespace) -> None:
    async def check_while_stalled() -> str | None:
        check = asyncio.create_task(run_check(Target("tcp", VIPS[0], 80), 0.2, 0))
        while not check.done():
            await asyncio.sleep(0)
            time.sleep(0.3)  # The whole event loop stands still, as it does without CPU time.
        return check.result()

    with listener(host, VIPS[0]):
        assert host.run(lambda: asyncio.run(check_while_stalled())) == ""


# ---- routes after the agent has ended ----


@pytest.mark.linux61
def test_start_clears_routes_from_a_table_that_is_no_longer_configured(
    lone_agent: AgentHost,
) -> None:
    host = lone_agent.namespace
    unchecked = {"check": "none"}
    for table, then in ((TABLE, 7947), (7947, None)):
        lone_agent.configure({"announce": {"table": table, **unchecked}})
        agent = lone_agent.start_synced()
        wait_for(lambda table=table: len(host.run(routes_of, table)) == 1, "the route")
        agent.kill()
        agent.wait()
        assert len(host.run(routes_of, table)) == 1
        lone_agent.configure({"announce": {"table": then, **unchecked}} if then else {})
        agent = lone_agent.start_synced()
        assert host.run(routes_of, table) == []
        lone_agent.stop(agent)
    assert shown(host) == []


@pytest.mark.linux61
def test_vips_stay_announced_after_stop_and_detach(lone_agent: AgentHost) -> None:
    host, config = lone_agent.namespace, ("--config", str(lone_agent.config))
    lone_agent.configure({"announce": {"table": TABLE, "check": "none"}})
    agent = lone_agent.start_synced()
    wait_for(lambda: "metric 100" in str(shown(host)), "the route")
    before = shown(host)
    refused = run_command("leave", "--withdraw", *config)
    assert (refused.returncode, "--force" in refused.stderr) == (2, True)
    lone_agent.stop(agent)
    assert (lone_agent.attached(), shown(host)) == ([], before)
    done = run_command("detach", *config, namespace=host.name)
    assert shown(host) == before
    message, _, commands = done.stdout.splitlines()[1].partition(": ")
    assert message.startswith("1 VIP ")
    for typed in commands.split("; "):
        host.exec(typed)
    assert shown(host) == []


@pytest.mark.linux61
def test_last_host_is_withdrawn_with_force(lone_agent: AgentHost) -> None:
    lone_agent.configure({"announce": {"table": TABLE, "check": "none"}})
    agent = lone_agent.start_synced()
    wait_for(lambda: shown(lone_agent.namespace) != [], "the route")
    words = ("leave", "--withdraw", "--force", "--config", str(lone_agent.config))
    assert run_command(*words).returncode == 0
    agent.communicate(timeout=WAIT_TIMEOUT_S)
    assert (agent.returncode, shown(lone_agent.namespace)) == (0, [])


@pytest.mark.needs
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.linux61
def test_check_that_times_out_resets_its_connection(scheme):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        assert "no response" in failure(Target(scheme, HERE, proxy.getsockname()[1]), 0.5)
        with proxy.accept()[0] as accepted, pytest.raises(ConnectionResetError):
            accepted.makefile("rb").read()
