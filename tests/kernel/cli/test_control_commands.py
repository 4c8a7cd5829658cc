# SPDX-License-Identifier: BSD-2-Clause
"""Tests the JSON output and the exit status of the operator commands, on which scripts rely."""

from __future__ import annotations

import io
import json
import socket
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.commands import run_command
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts


def answer(host: AgentHost, *words: str) -> tuple[int, Any]:
    """Runs a command with --json, and returns its exit status and its parsed output."""
    socket = host.folder / "control.sock"
    done = run_command(*words, "--json", "--socket", str(socket))
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def problems(host: AgentHost) -> set[tuple[int, str]]:
    """Returns the (host id, code) of all problems in the POP, as this host reports them."""
    return {
        (problem["host"], problem["code"]) for problem in answer(host, "status")[1]["pop_problems"]
    }


def test_each_command_answers_in_json(hosts: nodes.Pair) -> None:
    one, two = hosts
    one.start_synced()
    assert answer(one, "members") == (1, [])
    assert answer(one, "drain") == (1, {"sessions": 0, "takers": []})
    assert not answer(one, "status")[1]["draining"]
    two.start_synced()
    wait_for(lambda: answer(one, "members")[0] == 0, "the other host")
    (member,) = answer(one, "members")[1]
    assert (member["host"], member["address"], member["state"]) == (2, two.address, "alive")
    taken = (0, {"sessions": 0, "takers": [2]})
    wait_for(lambda: answer(one, "drain", "--check") == taken, "the other host to be ready")
    may_stop = {"sessions": 0, "proxy_may_stop": True, "machine_may_stop": True}
    assert answer(one, "drain", "--wait") == (0, may_stop)
    assert answer(one, "status")[1]["draining"]
    assert answer(one, "undrain") == (0, {"done": "undrain"})
    reloaded = (0, {"added": [], "removed": [], "waits": [], "keys": [1]})
    assert answer(one, "reload") == reloaded
    # No proxy runs, so the health check fails.
    one.configure({"announce": {"table": 7946, "fall": 1}})
    assert answer(one, "reload") == reloaded
    wait_for(lambda: (1, "proxy_down") in problems(two), "the other host's problem")
    one.configure({})
    assert answer(one, "reload") == reloaded
    key_file = one.folder / "gossip.key"
    key_file.write_text(f"5 {'B' * 43}=\n{key_file.read_text()}")
    assert answer(one, "reload") == (0, {"added": [], "removed": [], "waits": [], "keys": [5, 1]})
    assert answer(one, "status")[1]["key"] == 5
    assert not answer(one, "status")[1]["config_stale"]
    for text, wrong in (
        ("[host]\n", "is missing"),
        (f"a = {'9' * 4301}", "cannot be read"),
        (f"a = {'[' * 5000}", "cannot be read"),
    ):
        one.config.write_text(text)
        status, said = answer(one, "reload")
        assert (status, wrong in said["error"]) == (1, True)
        assert answer(one, "status")[1]["config_stale"]
    assert answer(one, "sessions") == (0, {"count": 0, "sessions": []})
    assert answer(one, "owner", "203.0.113.9") == (1, [])


def test_leave_detaches_everything_even_with_on_stop_stay(hosts: nodes.Pair) -> None:
    host = hosts[0]
    host.configure({"host": {"on_stop": "stay"}})
    agent = host.start_synced()
    assert answer(host, "leave") == (0, {"done": "leave"})
    agent.communicate(timeout=WAIT_TIMEOUT_S)
    assert (agent.returncode, host.attached()) == (0, [])


@pytest.mark.full
def test_sessions_are_filtered_by_client_and_service(hosts: nodes.Pair) -> None:
    host = hosts[0]
    host.namespace.ip("addr replace 198.51.100.1/32 dev lo")
    host.start_synced()
    listener = host.namespace.run(socket.create_server, ("198.51.100.1", 80))
    with listener, host.namespace.run(socket.create_connection, ("198.51.100.1", 80)):
        for words, count in (
            (("--service", "198.51.100.1:80"), 1),
            (("--service", "tcp 198.51.100.1:80"), 1),
            (("--service", "198.51.100.1:81"), 0),
            (("--client", "198.51.100.1"), 1),
            (("--client", "::ffff:198.51.100.1"), 1),
            (("--client", "198.51.100.1:1"), 0),
            (("--client", "203.0.113.9"), 0),
        ):
            assert answer(host, "sessions", *words)[1]["count"] == count, words
        control = str(host.folder / "control.sock")
        shown = run_command("sessions", "--socket", control).stdout.splitlines()[0]
        client, service = shown.split(" -> ")
        assert answer(host, "sessions", "--client", client, "--service", service)[1]["count"] == 1
        other = run_command("sessions", "--service", "198.51.100.1:81", "--socket", control)
        assert (other.returncode, other.stdout) == (0, "0 sessions\n")
        assert "configured services" in other.stderr
        for option in ("--service", "--client"):
            refused = run_command("sessions", option, "foo", "--socket", control)
            assert (refused.returncode, refused.stderr.count("\n")) == (2, 1)
            assert "'foo'" in refused.stderr


def test_owner_command_queries_the_owners_kernel(hosts: nodes.Pair) -> None:
    one, two = hosts

    def owner_reply() -> tuple[int, bool | None] | None:
        found = answer(two, "owner", two.address)[1]
        return (found[0]["owner"], found[0]["confirmed"]) if found else None

    one.namespace.ip("addr replace 198.51.100.1/32 dev lo")
    two.namespace.ip(f"route replace 198.51.100.1 via {one.address}")
    listener = one.namespace.run(socket.create_server, ("198.51.100.1", 80))
    with listener, two.namespace.run(socket.create_connection, ("198.51.100.1", 80)):
        agents = [host.start_synced() for host in hosts]
        wait_for(lambda: owner_reply() == (1, True), "the owner's word")
        agents[0].kill()
        agents[0].wait()
        assert owner_reply() == (1, True)  # The XDP program replies without its agent.
    wait_for(lambda: owner_reply() == (1, False), "the session's end, which no agent told")
    one.namespace.ip(f"link set {DEVICE} down")
    assert owner_reply() in ((1, None), None)  # The entry stays until the owner is declared dead.


@pytest.mark.full
def test_redirected_dump_has_mode_600_and_reports_omitted_sessions(
    hosts: nodes.Pair, tmp_path: Path
) -> None:
    with nodes.running(hosts[0]) as node:
        for port in range(1, 4):
            node.claim(f"udp 203.0.113.9:{port} -> 198.51.100.1:443")
        wait_for(lambda: node.owner("udp 203.0.113.9:3 -> 198.51.100.1:443") == 1, "the claims")
        words = ["dump", "--config", str(hosts[0].config), "--sessions", "2"]
        command = [sys.executable, "-m", "pyxdp_gossip", *words]
        path = tmp_path / "state.json"
        with path.open("w") as file:
            path.chmod(0o644)
            done = hosts[0].namespace.run(
                lambda: subprocess.run(command, stdout=file, stderr=subprocess.PIPE, text=True)
            )
    assert (done.returncode, path.stat().st_mode & 0o777) == (0, 0o600), done.stderr
    assert "`--sessions`" in done.stderr
    assert len(json.loads(path.read_text())["session"]) == 2


def test_support_names_the_files_of_an_interface_that_the_agent_chose(
    hosts: nodes.Pair, tmp_path: Path
) -> None:
    host, archive = hosts[0], tmp_path / "support.tar.gz"
    host.configure({"host": {"interface": f"{DEVICE[:-1]}*"}})
    run_command(
        "support", "--config", str(host.config), str(archive), namespace=host.namespace.name
    )
    with tarfile.open(archive) as packed:
        assert f"support/{DEVICE}-driver.txt" in packed.getnames()


def test_support_packs_everything_but_secrets(hosts: nodes.Pair, tmp_path: Path) -> None:
    host = hosts[0]
    host.start_synced()
    archive = tmp_path / "support.tar.gz"
    words = ["support", "--config", str(host.config), "--anon", str(archive)]
    done = run_command(*words, namespace=host.namespace.name)
    assert (done.returncode, archive.stat().st_mode & 0o777) == (0, 0o600), done.stderr
    with tarfile.open(archive) as packed:
        texts = {
            Path(member.name).name: (packed.extractfile(member) or io.BytesIO()).read().decode()
            for member in packed
        }
    secret = (host.folder / "gossip.key").read_text().split()[1]
    assert not any(secret in text or host.address in text for text in texts.values())
    status = json.loads(texts["status.json"])
    assert status["address"] in texts["addresses.txt"]
    assert "stray_forwarded" in json.loads(texts["counters.json"])
    assert f"{DEVICE}-driver.txt" in texts
    assert "begins" in json.loads(texts["history.jsonl"].splitlines()[0])


@pytest.mark.parametrize("has_agent", [True, False])
def test_support_hides_a_client_and_shows_the_hosts(
    hosts: nodes.Pair, tmp_path: Path, has_agent: bool
) -> None:
    host, archive, client = hosts[0], tmp_path / "support.tar.gz", "10.8.0.77"
    hosts[1].start_synced()
    if has_agent:
        host.start_synced()
    host.namespace.ip(f"neighbour add {client} lladdr 02:00:00:00:00:4d dev {DEVICE}")
    host.namespace.ip(f"route add blackhole {client}")
    words = ["support", "--config", str(host.config), str(archive)]
    assert run_command(*words, namespace=host.namespace.name).returncode == 0
    with tarfile.open(archive) as packed:
        texts = {
            Path(member.name).name: (packed.extractfile(member) or io.BytesIO()).read().decode()
            for member in packed
        }
    assert not any(client in text or "00:00:4d" in text for text in texts.values())
    pseudonym = texts["routes.txt"].partition("blackhole ")[2].split()[0]
    assert f"{pseudonym} dev {DEVICE}" in texts["neighbours.txt"]
    assert f"at {hosts[1].address} answers" in texts["doctor.txt"]
    for name in ("pop.toml", "addresses.txt", "doctor.txt"):
        assert "ip4-" not in texts[name]
