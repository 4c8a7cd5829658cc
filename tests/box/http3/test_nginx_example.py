# SPDX-License-Identifier: BSD-2-Clause
"""Runs the example of quic.md: its nginx server, its services, and curl as the client."""

from __future__ import annotations

import tomllib
from pathlib import Path
from typing import Final

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from tests.box.http3 import servers
from tests.box.http3.pop import start_servers
from tests.box.kept import MakeBox
from tests.pages import code_blocks
from tests.waiting import wait_for
from tools import udp_programs

pytestmark = pytest.mark.slow

PAGE: Final = "docs/guide/quic.md"
CLIENT: Final = "203.0.113.11"


def nginx(folder: Path, host: int) -> list[str]:
    """Configures nginx with the page's `server` block, and returns its command line."""
    argv, file = servers.nginx(folder, host), folder / "nginx3.conf"
    [server] = code_blocks(PAGE, "nginx")
    server = server.replace("/etc/nginx", str(folder.parent)).replace("host 1", f"host {host}")
    file.write_text(file.read_text().partition("  server {")[0] + server + "}\n")
    return argv


def test_nginx_example_keeps_its_client_on_the_first_host(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, nginx)
    box.start_agents(settings=init_settings() | tomllib.loads(code_blocks(PAGE, "toml")[0]))
    box.set_next_hops([1])
    # Unlike the page's client, this one has no time limit, and sends until the test has ended.
    answers = box.folder / "answers"
    answers.touch()
    curl = [*udp_programs.debian_command("bin/curl"), "-sSkN", "--http3-only", "--rate", "5/s"]
    curl += ["--write-out", "%{http_code} on connection %{conn_id}\n"]
    url = f"https://{names.VIP4}/host?[1-10000]"
    box.start_on_client(1, "curl", ["sh", "-c", 'exec "$@" > "$0"', str(answers), *curl, url])

    def lines(word: str) -> list[str]:
        return [line for line in answers.read_text().split("\n")[:-1] if line.startswith(word)]

    def prints(text: str, *words: str) -> bool:
        assert text in "".join(code_blocks(PAGE, "console"))
        return text in box.command(2, *words, CLIENT).stdout

    # As on the page, the next hop changes after a connection's second request. About one connection
    # in 1,000 never gets that far, with or without agents: curl 8.14.1 opens no QPACK encoder
    # stream on it, and nginx waits for the table entries that the second request refers to.
    wait_for(lambda: len(ids := lines("200")) > len(set(ids)), "a reused connection")
    wait_for(lambda: prints("443: host 1, confirmed by its kernel", "owner"), "the session")
    box.set_next_hops([2])
    forwarding = "host 2 began forwarding the client's packets to the owner, host 1"
    wait_for(lambda: prints(forwarding, "history"), "a forwarded packet")
    before = len(lines("host"))
    wait_for(lambda: len(lines("host")) >= before + 2, "two further answers")
    hosts = set(lines("host"))
    # curl silently replaces a connection that has timed out. The history then shows the cause.
    assert hosts == {"host 1"}, box.output(2, "history", CLIENT) + box.output(2, "owner", CLIENT)
