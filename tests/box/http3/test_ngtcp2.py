# SPDX-License-Identifier: BSD-2-Clause
"""Tests ngtcp2, which greases the QUIC fixed bit (RFC 9287) and changes ids when it migrates."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyxdp_gossip.popbox import Box, names
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, start_servers
from tests.box.kept import MakeBox
from tests.box.pop import wait_udp_replicated
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools import udp_programs

pytestmark = pytest.mark.slow

CLIENTS = 16  # About half of the clients clear the fixed bit.
DELAY_S = 5  # The delay between the handshake and the request.


def gtlsserver(folder: Path, _host: int) -> list[str]:
    (folder / "file").write_text(servers.BODY)
    keys = [str(folder.parent / name) for name in ("tls.key", "tls.pem")]
    words = ["-q", "-d", str(folder), names.VIP4, str(servers.PORT), *keys]
    return [*udp_programs.debian_command("sbin/gtlsserver"), *words]


def downloads(box: Box, next_hops: list[int], *options: str) -> int:
    """Returns how many clients get the file if the next hops are set after their handshakes."""
    clients = {}
    for number in range(CLIENTS):
        folder = box.folder / f"download-{number}"
        folder.mkdir()
        words = [f"--delay-stream={DELAY_S}s", f"--timeout={DELAY_S + 4}s", f"--download={folder}"]
        words += [*options, "--exit-on-all-streams-close", names.VIP4, str(servers.PORT)]
        argv = [
            *udp_programs.debian_command("bin/gtlsclient"),
            *words,
            f"https://{servers.NAME}/file",
        ]
        clients[folder / "file"] = box.start_on_client(1, f"gtlsclient-{number}", argv)
    for client in clients.values():
        wait_for(lambda client=client: "has been confirmed" in client.log.read_text(), "handshake")
    if box.agent(1).process:
        wait_udp_replicated(box)
    box.set_next_hops(next_hops)
    for client in clients.values():
        client.popen.communicate(timeout=WAIT_TIMEOUT_S)
    return sum(file.exists() and file.read_text() == servers.BODY for file in clients)


@pytest.mark.parametrize("has_agents", [True, pytest.param(False, marks=pytest.mark.full)])
def test_ngtcp2_connections_survive_a_next_hop_change_only_with_agents(
    make_box: MakeBox, has_agents: bool
) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, gtlsserver)
    if has_agents:
        box.start_agents(settings=SETTINGS)
    assert downloads(box, [2, 1]) == (CLIENTS if has_agents else 0)


@pytest.mark.full
def test_ngtcp2_clients_reach_their_owner_after_migration(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, gtlsserver)
    box.start_agents(settings=SETTINGS)
    box.set_next_hops([1])
    assert downloads(box, [1], "--change-local-addr=2s") == CLIENTS
