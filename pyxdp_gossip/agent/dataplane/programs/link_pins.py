# SPDX-License-Identifier: BSD-2-Clause
"""Names and finds the pins of a host's XDP programs.

Each interface has a pin for the array of its entry program, and one for its BPF link unless the
entry is in libxdp's dispatcher. The name of a link's pin does not identify the interface, so the
interface is read from the kernel.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

from pyxdp_gossip.agent.dataplane.programs.dispatcher_slot import DispatcherSlot
from pyxdp_gossip.agent.dataplane.programs.entry import EntryLink, array_pins
from pyxdp_gossip.errors import HostError

XdpAttachment = EntryLink | DispatcherSlot


def pin_paths(pins: Path) -> list[Path]:
    """Returns the existing pins: first the links, sorted by name, and then the arrays."""
    return [*_link_pins(pins), *array_pins(pins)]


def _link_pins(pins: Path) -> list[Path]:
    return sorted(pins.glob("xdp*"))


def new_pin_path(pins: Path) -> Path:
    """Returns an unused path for pinning another link."""
    names = ("xdp" if number == 1 else f"xdp{number}" for number in count(1))
    return next(pins / name for name in names if not (pins / name).exists())


def links(pins: Path) -> Iterator[XdpAttachment]:
    """Opens and yields all pinned links and dispatcher slots. The caller must close them.

    An array that no entry uses any more is yielded as a slot that is on no interface.
    """
    of_links = set()
    for link in filter(None, map(EntryLink.open, _link_pins(pins))):
        if link.array:
            of_links.add(link.array.pin)
        yield link
    for pin in array_pins(pins):
        if pin not in of_links and (slot := DispatcherSlot.find(pin)):
            yield slot


def interface_indexes(pins: Path) -> list[int]:
    """Returns the interfaces of the pinned programs. The first link is that of the first uplink.

    The list is empty for a user who may not read the pins.
    """
    indexes = []
    with suppress(PermissionError, HostError):
        for link in links(pins):
            with closing(link):
                indexes.append(link.ifindex)
    return indexes


def pins_of_other_id(pins: Path, index: int) -> Path | None:
    """Returns the pin folder of another agent whose XDP program is on the interface, or None.

    Only the folders of agents with a different [host] id are searched.

    Args:
        pins: This agent's pin folder, whose name contains its host id.
    """
    for other in sorted(pins.parent.glob("host-*")):
        if other != pins and (link := link_on(other, index)):
            with closing(link):
                if link.is_on(index):
                    return other
    return None


def link_on(pins: Path, index: int) -> XdpAttachment | None:
    """Opens the link or dispatcher slot on an interface, or returns None if there is none."""
    found = None
    for link in links(pins):
        if found is None and link.ifindex == index:
            found = link
        else:
            link.close()
    return found
