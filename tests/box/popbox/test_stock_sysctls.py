# SPDX-License-Identifier: BSD-2-Clause
"""Tests that new namespaces lose the settings that they inherit on Ubuntu with Docker."""

from bench.harness.world import World
from pyxdp_gossip.popbox import commands
from tests.kernel.dataplane_fixture import own_namespaces

STOCK = (
    "all.rp_filter=2",
    "default.rp_filter=2",
    "lo.rp_filter=2",
    "default.promote_secondaries=1",
    "all.forwarding=1",
)


def test_namespaces_do_not_keep_the_machines_settings(monkeypatch, make_box, fetch):
    run, created = commands.run, []

    def sysctl(name, *words):
        return run("sysctl", [*commands.in_namespace(name), "sysctl", *words])

    def inheriting(what, argv, stdin=""):
        """Imitates the inheritance, because a test must not change the machine itself."""
        output = run(what, argv, stdin)
        for name in stdin.split()[2::3] if stdin.startswith("netns add") else ():
            sysctl(name, *(f"net.ipv4.conf.{setting}" for setting in STOCK))
            created.append(name)
        return output

    monkeypatch.setattr(commands, "run", inheriting)
    box = make_box(hosts=1)
    assert fetch(box, 4, 1) == [1]
    with World("a") as world, own_namespaces() as netns:
        for name in (box.host_namespace(1), world.namespace("a"), netns("a").name):
            assert name in created
            pattern = r"ipv4.conf.*\.(rp_filter|promote_secondaries|forwarding)$"
            assert set(sysctl(name, "-an", "--pattern", pattern).split()) == {"0"}
