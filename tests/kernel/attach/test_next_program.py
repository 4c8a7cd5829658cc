# SPDX-License-Identifier: BSD-2-Clause
"""Tests `[dataplane] next_program`, with Debian's xdp-filter behind the agent's program."""

from __future__ import annotations

import json
import shutil
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyxdp_gossip.linux.bpf import mounts
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.cases import full
from tests.kernel.namespaces import Namespace, command

pytestmark = pytest.mark.slow

FILTER = "xdpfilt_alw_ip"
GOOD, BAD = "10.8.0.98", "10.8.0.99"
# LOST_S covers a SYN and its first retransmission, which comes after one second.
CLOSED_PORT, LOST_S = 9, 1.2
BY_SOURCE = "1 0 0 0 0 0 0 0"  # MAP_FLAG_SRC of xdp-filter's prog_features.h


@pytest.fixture
def pin(lone_agent: AgentHost) -> Iterator[Path]:
    """Loads and pins the filter from xdp-tools, and yields the path of its pin.

    The filter's object also pins its maps automatically, and the fixture removes those pins.
    """
    (found,) = Path("/usr/lib").glob(f"*/bpf/{FILTER}.o")
    folder = mounts.BPFFS / f"{lone_agent.namespace.name}-filter"
    folder.mkdir()
    before = set(mounts.BPFFS.iterdir())
    command("bpftool", "prog", "loadall", str(found), str(folder), "type", "xdp")
    for own in set(mounts.BPFFS.iterdir()) - before:
        if own.is_file():  # A folder would belong to another test.
            own.unlink()
    yield folder / FILTER
    shutil.rmtree(folder)


def refuse(pin: Path, address: str) -> None:
    """Makes the filter drop the packets from this address."""
    program = json.loads(command("bpftool", "-j", "prog", "show", "pinned", str(pin)))
    (found,) = [
        number
        for number in program["map_ids"]
        if json.loads(command("bpftool", "-j", "map", "show", "id", str(number)))["name"]
        == "filter_ipv4"
    ]
    words = f"map update id {found} key {address.replace('.', ' ')} value {BY_SOURCE}"
    command("bpftool", *words.split())


def reaches_stack(host: AgentHost, far: Namespace, source: str) -> bool:
    """Returns whether a SYN from this address reaches the host's stack, which then refuses it."""

    def try_connect() -> bool:
        with socket.socket() as client:
            client.settimeout(LOST_S)
            client.bind((source, 0))
            try:
                client.connect((host.address, CLOSED_PORT))
            except ConnectionRefusedError:
                return True
            except TimeoutError:
                return False
            raise AssertionError("somebody listens there")

    return far.run(try_connect)


@pytest.fixture
def host(lone_agent: AgentHost, far: Namespace, pin: Path) -> AgentHost:
    """Returns a host with the filter as its next program, and gives its peer two addresses."""
    for address in (GOOD, BAD):
        far.ip(f"addr add {address}/24 dev {DEVICE}")
    refuse(pin, BAD)
    lone_agent.configure({"dataplane": {"next_program": str(pin)}})
    return lone_agent


def test_next_program_filters_what_the_agents_program_passes(
    host: AgentHost, far: Namespace
) -> None:
    assert reaches_stack(host, far, BAD)
    agent = host.start_synced()
    assert (reaches_stack(host, far, GOOD), reaches_stack(host, far, BAD)) == (True, False)
    agent.send_signal(signal.SIGKILL)
    agent.wait()
    assert (reaches_stack(host, far, GOOD), reaches_stack(host, far, BAD)) == (True, False)
    agent = host.start_synced()  # The new agent replaces the killed one.
    assert (reaches_stack(host, far, GOOD), reaches_stack(host, far, BAD)) == (True, False)
    host.stop(agent)
    assert reaches_stack(host, far, BAD)
    assert host.attached() == []


@pytest.mark.full
def test_next_program_can_be_changed_under_a_running_agent(
    host: AgentHost, far: Namespace, pin: Path
) -> None:
    agent = host.start_synced()
    array = f"pinned {host.pins / 'next_program'} key 0 0 0 0"
    command("bpftool", *f"map delete {array}".split())
    assert reaches_stack(host, far, BAD)
    command("bpftool", *f"map update {array} value pinned {pin}".split())
    assert not reaches_stack(host, far, BAD)
    host.stop(agent)


@pytest.mark.full
def test_next_program_is_dropped_when_the_setting_is_removed(
    host: AgentHost, far: Namespace
) -> None:
    agent = host.start_synced()
    agent.send_signal(signal.SIGHUP)
    agent.wait()
    host.configure({})
    agent = host.start_synced()
    assert reaches_stack(host, far, BAD)
    host.stop(agent)
    assert host.attached() == []


@pytest.mark.parametrize(
    ("place", "said"),
    [
        full("nothing", "No such file or directory"),
        ("a map", "expected the pin of an XDP program"),
    ],
)
def test_next_program_that_is_not_an_xdp_program_is_refused(
    host: AgentHost, pin: Path, place: str, said: str
) -> None:
    wrong = pin.parent / "wrong"
    if place == "a map":
        command("bpftool", *f"map create {wrong} type array key 4 value 4 entries 1 name x".split())
    host.configure({"dataplane": {"next_program": str(wrong)}})
    refusal = host.refusal()
    assert f'[dataplane] next_program = "{wrong}"' in refusal
    assert said in refusal
    assert host.attached() == []
