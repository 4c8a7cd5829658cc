# SPDX-License-Identifier: BSD-2-Clause
"""Tests a proxy written in Go, whose listeners use MPTCP since Go 1.24."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip.popbox import names
from tests.box.host_commands import enable_mptcp
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection
from tools import debian_packages

HOSTS = (1, 2)
CONNECTIONS = 10
START_S = 120.0
CADDYFILE = """
{{
  admin off
  auto_https off
}}
:80 {{
  header X-Host {host}
  respond "{body}"
}}
"""


@contextmanager
def caddies(box: LabBox) -> Iterator[None]:
    """Runs Caddy on each host."""
    program = debian_packages.fetch_program("caddy") / "usr/bin/caddy"
    for host in HOSTS:
        enable_mptcp(box, host)
        file = box.host_folder(host) / "Caddyfile"
        file.write_text(CADDYFILE.format(host=host, body="x" * 200))
        argv = [str(program), "run", "--config", str(file), "--adapter", "caddyfile"]
        # GODEBUG selects the default of Go 1.24, whichever version Caddy's go.mod names.
        process = box.start_on_host(host, "caddy", ["env", "GODEBUG=multipathtcp=2", *argv])
        show = ["ss", "-HtlnM", "sport", "=", f":{names.VIP_PORT}"]
        process.wait_until(
            lambda host=host, show=show: "mptcp" in box.run_in(box.host_namespace(host), show),
            "an MPTCP listener",
            START_S,
        )
    yield


@pytest.mark.full
def test_go_proxy_serves_new_connections_and_strays(make_box: MakeBox) -> None:
    box = make_box(hosts=len(HOSTS), proxy="none")
    with caddies(box):
        pop = RunningPop(box, AGENTS)
        connections = [Connection(box).connect() for _ in range(CONNECTIONS)]
        owners = [connection.ask() for connection in connections]
        assert set(owners) <= set(HOSTS)
        for hop in HOSTS:
            box.set_next_hops([hop])
            assert [connection.ask() for connection in connections] == owners
        for connection in connections:
            connection.close()
        pop.close()
