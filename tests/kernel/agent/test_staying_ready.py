# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent withdraws no host for a cause of its own, which all hosts may share."""

import shutil
import socket

import pytest

from pyxdp_gossip.api.client import send_request
from tests.kernel.agent_settings import status
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

VIPS = ["198.51.100.1", "198.51.100.2"]


@pytest.mark.parametrize("has_programs", [True, False])
def test_killed_agents_ready_file_stays_only_if_its_programs_do(lone_agent, has_programs):
    host = lone_agent
    agent = host.start_synced()
    agent.kill()
    agent.wait()
    if not has_programs:
        shutil.rmtree(host.pins)
        wait_for(lambda: not host.xdp_program(), "the program's end")
    host.configure({"gossip": {"expect": 2}})  # A new host would wait a minute for its peer.
    successor = host.start()
    if has_programs:
        host.stays_ready_until(lambda: host.is_ready(successor))
    else:
        wait_for(lambda: not host.ready.exists(), "the old file's end")
    host.stop(successor)
    assert not host.ready.exists()


def test_host_stays_ready_during_the_first_checks_of_a_new_vip(lone_agent):
    host, announce = lone_agent, {"announce": {"table": 7946}}
    for vip in VIPS:
        host.namespace.ip(f"addr add {vip}/32 dev lo")
    host.configure(announce)

    def has_both_routes():
        assert status(host)["ready"]
        return VIPS[1] in host.namespace.ip("route show table 7946")

    with host.namespace.run(socket.create_server, ("", 80)):
        host.start_synced()
        host.configure(announce | {"service": {"vip": VIPS}})
        assert send_request(host.folder / "control.sock", "reload")["added"]
        host.stays_ready_until(has_both_routes)
    wait_for(lambda: not host.ready.exists(), "the failed checks")
