# SPDX-License-Identifier: BSD-2-Clause
"""Tests that attaching the data path leaks no descriptors of BPF links."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from pyxdp_gossip.agent.dataplane.attachments import Attachments
from pyxdp_gossip.agent.dataplane.programs.entry import EntryLink
from pyxdp_gossip.linux.bpf import links
from pyxdp_gossip.linux.bpf.links import PinnedLink

INDEX = 3


class Link(EntryLink):
    """A fake link on the interface. It accepts any program, and holds a real descriptor."""

    ifindex = INDEX
    is_attached = True

    def set_program(self, program_fd: int) -> bool:
        return True

    def detach(self) -> None:
        self.close()


def test_repeated_attach_leaks_no_link_descriptor(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    found: list[Link] = []
    (tmp_path / "xdp").touch()

    def find(pin: Path) -> Link:
        found.append(Link(PinnedLink(pin, os.open(os.devnull, os.O_RDONLY)), None))
        return found[-1]

    monkeypatch.setattr(EntryLink, "open", find)
    monkeypatch.setattr(links, "attached_mode", lambda index: "native")
    gossip, dataplane = (
        SimpleNamespace(flood_group=None),
        SimpleNamespace(mode="auto", run_priority=None),
    )
    host = SimpleNamespace(uplinks=("eth0",))
    settings = SimpleNamespace(
        pins=tmp_path,
        services=(),
        config=SimpleNamespace(gossip=gossip, dataplane=dataplane, host=host),
    )
    by_name = dict.fromkeys(("uplink_vlans", "generic_devices"), Mock(value_size=8))
    maps = SimpleNamespace(
        program_fd=lambda name: 0, by_name=by_name, egress=None, tracks_udp=False
    )
    maps.slots = SimpleNamespace(has_narrow_path=False)
    attachments = Attachments(settings, maps)  # type: ignore[arg-type]
    link = SimpleNamespace(index=INDEX, kind="", vlan=None)
    uplink: Any = SimpleNamespace(link=link, device=link)
    # An agent retries like this until the loops of a recreated interface have started.
    for _ in range(3):
        assert attachments.attach_packets(uplink) == "native"
    attachments.detach()
    assert found
    assert all(link.fd < 0 for link in found)
