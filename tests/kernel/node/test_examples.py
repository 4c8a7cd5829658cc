# SPDX-License-Identifier: BSD-2-Clause
"""Runs the example programs unchanged on a real link."""

from __future__ import annotations

import json
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from tests.kernel import nodes
from tests.kernel.cases import full
from tests.kernel.example_programs import (
    EXAMPLES,
    LINK_EXAMPLES,
    QUEUES,
    run_unprivileged,
    running,
    serve_through_proxy,
    socket_in,
    start,
)
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, Pair, make_pair
from tests.waiting import WAIT_TIMEOUT_S

WITHOUT_UVLOOP = """
import runpy, sys
sys.modules["uvloop"] = None
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.fixture
def hosts(netns, tmp_path):
    with nodes.two_hosts(netns, tmp_path, QUEUES) as made:
        yield made


@pytest.fixture
def pair(netns: Callable[[str], Namespace]) -> Pair:
    return make_pair(netns, QUEUES)


def refusal(namespace: Namespace, *words: str) -> str:
    """Returns the errors of an example that should not start, and kills it if it does."""
    with start(namespace, *words) as process:
        if process.stdout.readline():
            process.kill()
        return process.stderr.read()


@pytest.mark.full
def test_examples_pass_strict_type_checking() -> None:
    files = sorted(map(str, EXAMPLES.rglob("*.py")))
    command = [sys.executable, "-m", "mypy", "--strict", *files]
    done = subprocess.run(command, cwd=EXAMPLES.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize("run", LINK_EXAMPLES, ids=lambda run: run.__name__)
def test_example_works_and_detaches_its_program(
    pair: Pair, run: Callable[[Pair, str], None]
) -> None:
    run(pair, sys.executable)
    index = pair.far.run(lambda: netlink.link(FAR).index)
    assert pair.far.run(links.attached_mode, index) is None, "the program went with it"


@pytest.mark.parametrize(
    ("command", "use"),
    [
        ("sources.py", f"addr add 10.9.0.2/24 dev {FAR}"),
        ("protocols.py", f"route add default via 10.9.0.1 dev {FAR} onlink"),
        ("echo.py", f"link add upper link {FAR} type macvlan"),
        ("echo.py", f"link add br0 type bridge; link set {FAR} master br0"),
        ("rings.py", f"addr add 10.9.0.2/24 dev {FAR}"),
        ("generate.py 1", f"route add default dev {FAR}"),
        ("sources.py", f"addr add 169.254.0.2/16 dev {FAR} scope link"),
        ("sources.py", f"neigh add 169.254.0.1 lladdr 02:00:00:00:00:01 dev {FAR}"),
    ],
)
def test_example_without_a_filter_refuses_an_interface_in_use(pair, command, use):
    for words in use.split("; "):
        pair.far.ip(words)
    name, *others = command.split()
    assert f"the host uses {FAR}" in refusal(pair.far, name, FAR, *others)


def test_example_without_a_filter_refuses_the_loopback_interface(pair):
    assert "the host uses lo" in refusal(pair.far, "sources.py", "lo")


@pytest.mark.parametrize("words", [("respond.py", FAR, "53"), ("whoami.py", FAR)])
def test_udp_example_refuses_a_port_in_use(pair, words):
    pair.far.ip(f"addr add 10.9.0.2/24 dev {FAR}")
    with socket_in(pair.far, "10.9.0.2", 53):
        assert "the host uses UDP port 53" in refusal(pair.far, *words)


@pytest.mark.parametrize("words", [("echo.py", "nosuch0"), full(("generate.py", "nosuch0", "1"))])
def test_example_lists_the_interfaces_if_the_given_one_is_missing(
    pair: Pair, words: tuple[str, ...]
) -> None:
    process = start(pair.near, *words)
    _, errors = process.communicate()
    assert process.returncode == 2
    assert errors.startswith("usage: ")
    assert errors.endswith("no interface 'nosuch0'; there are: lo, near0\n")


@pytest.mark.parametrize("name", [full("echo.py"), "generate.py"])
def test_example_without_arguments_prints_its_usage(pair: Pair, name: str) -> None:
    process = start(pair.near, name)
    _, errors = process.communicate()
    assert process.returncode == 2
    assert f"usage: {name} [-h] interface" in errors
    assert "Traceback" not in errors


@pytest.mark.full
def test_echo_answers_an_ordinary_sockets_udp_packet(pair: Pair) -> None:
    pair.near.ip(f"addr add 10.9.0.1/24 dev {NEAR}")
    mac = json.loads(pair.far.ip(f"-j link show dev {FAR}"))[0]["address"]
    pair.near.ip(f"neigh add 10.9.0.2 lladdr {mac} dev {NEAR} nud permanent")
    pair.near.exec(f"ethtool -K {NEAR} tx off")
    with running(pair.far, "echo.py", FAR) as process:
        assert process.stdout is not None
        process.stdout.readline()
        client = pair.near.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
        with client:
            client.settimeout(WAIT_TIMEOUT_S)
            # The echo does not swap the ports, so both ports must be the same.
            client.bind(("10.9.0.1", 7007))
            client.connect(("10.9.0.2", 7007))
            client.send(b"hello")
            assert client.recv(64) == b"hello"


@pytest.mark.slow
@pytest.mark.linux61
def test_proxy_answers_each_packet_and_keeps_each_client(hosts: nodes.Pair) -> None:
    serve_through_proxy(hosts)


@pytest.mark.slow
def test_proxy_runs_without_uvloop(hosts: nodes.Pair, tmp_path: Path) -> None:
    python = tmp_path / "python"
    command = shlex.join([sys.executable, "-c", WITHOUT_UVLOOP])
    python.write_text(f'#!/bin/sh\nexec {command} "$@"')
    python.chmod(0o700)
    serve_through_proxy(hosts, str(python))


@pytest.mark.needs
def test_unprivileged_examples_run(tmp_path: Path) -> None:
    run_unprivileged(sys.executable, tmp_path)
