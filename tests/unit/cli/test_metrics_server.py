# SPDX-License-Identifier: BSD-2-Clause
"""Tests the metrics server on loopback, with selected metrics and with unfinished requests."""

from __future__ import annotations

import socket
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from pyxdp_gossip.cli.export import collector as collector_module
from pyxdp_gossip.cli.export import server
from pyxdp_gossip.cli.export.collector import HostCollector
from pyxdp_gossip.cli.export.server import CONNECTIONS_MAX, MetricsServer
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.stats import NAMES, Statistics
from tests.waiting import WAIT_TIMEOUT_S, wait_for


def no_agent(_timeout_s: float) -> dict[str, object]:
    raise HostError("no agent")


@pytest.fixture(params=["127.0.0.1", pytest.param("::1", marks=pytest.mark.needs("ipv6"))])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    counters = Statistics(dict.fromkeys(NAMES, 7))
    collector = HostCollector("0", lambda: counters, dict, no_agent)
    address = ip_address(request.param)
    running = MetricsServer(address, 0, collector)
    host = f"[{address}]" if address.version == 6 else str(address)
    yield f"http://{host}:{running.server_port}/metrics"
    running.close()


def names(url: str) -> set[str]:
    """Returns the names of the samples in the response."""
    with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as answer:
        lines = answer.read().decode().splitlines()
    return {line.partition("{")[0].split()[0] for line in lines if line[:1] not in ("", "#")}


@pytest.mark.parametrize(
    "name", ["pyxdp_gossip_attached", "pyxdp_gossip_frames_total", "pyxdp_gossip_build_info"]
)
def test_name_parameter_selects_the_metrics(url: str, name: str) -> None:
    assert names(f"{url}?name[]={name}") == {name}
    assert names(f"{url}?name[]={name}&name[]=pyxdp_gossip_agent_up") == {
        name, "pyxdp_gossip_agent_up",
    }  # fmt: skip
    assert names(url) > {name, "pyxdp_gossip_agent_up"}


@pytest.mark.parametrize(
    ("header", "counters_s", "wait_s"),
    [("10", 0, 8), ("2.5", 1, 1), ("10", 9, 2), (None, 0, 8), ("nan", 0, 8), ("soon", 0, 8)],
)
def test_agent_gets_the_time_that_the_scrape_can_spare(monkeypatch, header, counters_s, wait_s):
    clock, waits = iter((0, counters_s)), []
    monkeypatch.setattr(collector_module, "time", SimpleNamespace(monotonic=lambda: next(clock)))

    def frozen_agent(timeout_s):
        waits.append(timeout_s)
        raise HostError("no reply")

    collector = HostCollector("0", lambda: Statistics({}), dict, frozen_agent)
    headers = {"X-Prometheus-Scrape-Timeout-Seconds": header} if header else {}
    with closing(MetricsServer(ip_address("127.0.0.1"), 0, collector)) as running:
        url = f"http://127.0.0.1:{running.server_port}/metrics"
        request = urllib.request.Request(url, headers=headers)
        with urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S) as reply:
            assert b"\npyxdp_gossip_agent_up 0" in reply.read()
    assert waits == [wait_s]


def unfinished_request(url: str) -> socket.socket:
    """Returns a connection on which only the start of a request was sent."""
    host, _, port = url.removeprefix("http://").removesuffix("/metrics").rpartition(":")
    asking = socket.create_connection((host.strip("[]"), int(port)), WAIT_TIMEOUT_S)
    asking.sendall(b"GET /metrics HTTP/1.1\r\nHost: ")
    return asking


def handler_threads() -> int:
    """Returns the number of request handler threads, ignoring this process's other threads."""
    return sum("process_request_thread" in thread.name for thread in threading.enumerate())


@pytest.mark.slow
def test_unfinished_requests_leak_no_thread_and_block_no_scrape(
    url: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    waiting = [unfinished_request(url) for _ in range(3 * CONNECTIONS_MAX)]
    assert "pyxdp_gossip_attached" in names(url)
    wait_for(
        lambda: handler_threads() <= CONNECTIONS_MAX, "the end of the oldest connections' threads"
    )
    monkeypatch.setattr(server._Handler, "timeout", 0.01)
    # These connections evict the earlier ones.
    waiting += [unfinished_request(url) for _ in range(CONNECTIONS_MAX)]
    wait_for(lambda: handler_threads() == 0, "the end of all threads")
    for asking in waiting:
        asking.close()
    assert capfd.readouterr().err == ""


def test_metrics_server_starts_without_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    def wait_for_ever(_name: str = "") -> str:
        raise AssertionError("DNS was asked")

    monkeypatch.setattr(socket, "getfqdn", wait_for_ever)
    collector = HostCollector("0", dict, dict, no_agent)  # type: ignore[arg-type]
    MetricsServer(ip_address("0.0.0.0"), 0, collector).close()
