# SPDX-License-Identifier: BSD-2-Clause
"""Loads the announce policy of a release from the history."""

import subprocess
import sys
from dataclasses import replace
from types import ModuleType

from pyxdp_gossip.agent.announce.facts import ServingFacts
from pyxdp_gossip.agent.announce.policy import Marker
from tools.paths import ROOT

VERSION_0_3, VERSION_0_4, VERSION_0_5 = "e5e744a39fd2", "42e7f1fbfb71", "d6fabbd80778"
MOVED = {
    "agent.serving.servers": "agent.proxy_state.listeners",
    "agent.serving": "agent.proxy_state",
    "announce": "agent.announce",
    "netlink": "linux.netlink",
    "problems": "agent.problems",
}


def released_source(release, path):
    """Returns a module of a release, with imports from the present packages."""
    argv = ["git", "show", f"{release}:pyxdp_gossip/{path}"]
    source = subprocess.check_output(argv, cwd=ROOT, text=True)
    source = source.replace("pyxdp_gossip import problems", "pyxdp_gossip.agent import problems")
    for old, new in MOVED.items():
        source = source.replace(f"from pyxdp_gossip.{old}", f"from pyxdp_gossip.{new}")
    return source


def released_policy(release, monkeypatch):
    monkeypatch.setitem(sys.modules, "old", old := ModuleType("old"))
    monkeypatch.setattr("pyxdp_gossip.agent.announce.facts.Report", ServingFacts, raising=False)
    exec(released_source(release, "announce/policy.py"), vars(old))
    if decide := getattr(old, "decide", None):
        old.decide = lambda facts, peers, before: _converted(
            decide(facts, peers, _converted(before, lambda marker: marker.value)), Marker
        )
    return old


def _converted(decision, convert):
    """The releases have True, False or None in place of a `Marker`."""
    return replace(decision, ready_file=convert(decision.ready_file), label=convert(decision.label))
