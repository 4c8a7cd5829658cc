# SPDX-License-Identifier: BSD-2-Clause
"""Tests what real users may do at the sockets of a real agent."""

import grp
import json
import multiprocessing
import os
import re
import signal
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.api import client
from pyxdp_gossip.api.client import AgentError, readers_socket, send_request
from pyxdp_gossip.cli.doctor import host as doctor_host
from pyxdp_gossip.cli.doctor import network as doctor_network
from pyxdp_gossip.cli.doctor.checks import build_context
from tests.kernel.commands import run_command
from tests.kernel.nodes import QUIC4
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

UID = 54321
OPERATORS, READERS, OTHERS = "daemon", "bin", "sys"  # Every distribution has these groups.
UNIT = (ROOT / "examples/systemd/pyxdp-gossip.service").read_text()
CAPABILITIES = (
    re.search(r"CapabilityBoundingSet=(.*)", UNIT)[1].lower().replace("cap_", "+").split()
)
LIKE_THE_UNIT = (
    "setpriv", f"--bounding-set=-all,{','.join(CAPABILITIES)}", "--no-new-privs",
    "sh", "-c", 'umask 077; exec "$@"', "sh",
)  # fmt: skip


def as_member(group, function):
    """Returns the result or the error of `function`, for a user with this supplementary group."""
    receiver, sender = multiprocessing.Pipe()

    def in_child():
        os.setgroups([grp.getgrnam(group).gr_gid])
        os.setgid(UID)
        os.setuid(UID)
        try:
            sender.send(function())
        except xg.GossipError as error:
            sender.send(error)

    with receiver:
        with sender:
            child = multiprocessing.get_context("fork").Process(target=in_child)
            child.start()
        result = receiver.recv()
    child.join()
    return result


@pytest.fixture
def path(monkeypatch):
    """The path of the default socket, two of whose folders do not exist yet."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        monkeypatch.setattr(client, "FOLDER", Path(folder, "run", "agent"))
        yield client.FOLDER / "host.sock"


def all_requests(path):
    with pytest.raises(AgentError) as unknown:
        send_request(path, "list")
    return set(str(unknown.value).partition("one of ")[2].split(", "))


def test_readers_only_read_and_the_group_operates_under_a_strict_umask(lone_agent, path):
    control = {"socket": str(path), "group": OPERATORS, "readers": READERS}
    lone_agent.configure({"control": control, "service": {"port": 443, "protocol": "udp"}})
    agent, node = lone_agent.start_synced(through=LIKE_THE_UNIT), xg.RemoteNode()
    assert as_member(OPERATORS, lambda: node.claim(QUIC4)) is None
    wait_for(lambda: node.owner(QUIC4) == 1, "the claim")

    def read():
        node.events()
        return node.wait_synced(), node.is_ready, node.members(), len(node.stats().services)

    assert as_member(READERS, read) == (True, True, {}, 1)
    assert "permission denied" in str(as_member(OTHERS, read))
    for name in all_requests(path):
        assert f"`{name}`" in (ROOT / "SECURITY.md").read_text()
        for target in path, readers_socket(path):
            reply = as_member(READERS, partial(send_request, target, name, log="earlier"))
            if name in ("state", "members", "stats", "events"):
                assert str(QUIC4.client) not in json.dumps(reply)
            else:
                assert "permission denied" in str(reply)

    context = lone_agent.namespace.run(build_context, lone_agent.config, None)
    assert list(doctor_host.control_socket(context)) == []
    assert as_member(OTHERS, lambda: next(doctor_network.agent(context)).state) == "warning"

    agent.send_signal(signal.SIGUSR2)
    for name in "drain", "reload", "leave":
        as_member(OPERATORS, partial(send_request, path, name))
    log = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    callers = {name: int(uid) for name, uid in re.findall(r"request='(\w+)' uid=(\d+)", log)}
    assert callers == {"SIGUSR2": 0, "drain": UID, "reload": UID, "leave": UID}
    assert not readers_socket(path).exists()


@pytest.mark.slow
def test_groups_that_are_locked_out_are_in_status_and_doctor(lone_agent, path):
    path.parent.mkdir(mode=0o750, parents=True)
    lone_agent.configure({"control": {"socket": str(path), "group": "no-such", "readers": READERS}})
    lone_agent.start_synced()
    for command in "status", "doctor":
        words = command, "--config", str(lone_agent.config)
        output = run_command(*words, namespace=lone_agent.namespace.name).stdout
        assert "group no-such cannot reach the agent: the group does not exist" in output
        assert f"chmod 755 {path.parent}" in output
    for node in xg.RemoteNode(), xg.RemoteNode(path):
        assert "chmod 755" in str(as_member(READERS, node.members))
    path.parent.chmod(0o755)
    assert as_member(READERS, node.members) == {}
    assert "chmod" not in str(node.status()["warnings"])


@pytest.mark.slow
def test_failing_host_does_not_become_ready_while_it_withdraws(lone_agent):
    tables = {"announce": {"table": 7946, "check": "http://127.0.0.1:81/?token=secret", "fall": 1}}
    lone_agent.configure(tables)
    agent, path = lone_agent.start(), lone_agent.folder / "control.sock"

    def has_failed():
        with suppress(xg.HostError):
            return "127.0.0.1:81" in send_request(path, "status")["waits_for"]

    wait_for(has_failed, "the failed check")
    lone_agent.configure({"announce": {"table": 7946, "check": "http://u:secret@127.0.0.1/"}})
    replies = send_request(path, "reload")["error"], send_request(path, "status")
    send_request(path, "leave", withdraw=True)
    log = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert "event='ready'" not in log
    assert "secret" not in f"{log}{replies}"
    lone_agent.configure({})
    lone_agent.start_synced()
    assert not xg.RemoteNode(path).is_draining
