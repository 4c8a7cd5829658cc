# SPDX-License-Identifier: BSD-2-Clause
"""Compares every host's session table with the sockets that the kernels actually have.

This module parses the raw memory of the pinned maps itself, so the check is independent of the
project's table code. It never writes to the maps. The sockets are listed by `ss`.
"""

import os
import time
from collections.abc import Iterable
from ipaddress import IPv6Address, ip_address
from struct import Struct

from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.popbox import Box, leftovers, names
from tests.box.host_maps import SLOTS
from tests.waiting import WAIT_TIMEOUT_S

POLL_S = 0.05
KEY_BYTES = {4: 8, 6: 24}
ENTRIES_PER_BUCKET = 4
META = Struct("=IHBB")  # The last word of an entry: check, owner, epoch, flags.
OWNER = Struct("=BBHI")  # The fields of an owner's state: epoch, flags, template, reserved.
USED, LINGER = 0x80, 0x01  # XG_META_USED, XG_META_LINGER
ACTIVE, PREVIOUS = 0x01, 0x02  # XG_OWNER_ACTIVE, XG_OWNER_PREVIOUS
UNOWNED = 0xFFFF  # XG_HOST_UNOWNED
PORT = Struct("!H")

Owners = dict[bytes, int]
"""Maps a session key to its owner."""


def _values(host: int, name: str) -> tuple[int, bytes]:
    """Returns the value size and the raw memory of one of a host's pinned maps."""
    pins = leftovers.pin_folder(os.getpid()) / f"host-{host}" / "maps"
    found = BpfMap.pinned(pins / name)
    try:
        with found.memory() as memory:
            return found.value_size, bytes(memory)
    finally:
        os.close(found.fd)


def _is_valid(owner: int, epoch: int, states: bytes) -> bool:
    """Returns whether an entry with this owner and epoch is valid."""
    now, flags, _, _ = OWNER.unpack_from(states, owner * OWNER.size)
    previous = bool(flags & PREVIOUS) and epoch == (now - 1) & 0xFF
    return bool(flags & ACTIVE) and (epoch == now or previous)


def table_of(host: int) -> Owners:
    """Returns the open sessions in a host's IPv4 and IPv6 tables."""
    _, states = _values(host, "owners")
    shown: Owners = {}
    for family, key_bytes in KEY_BYTES.items():
        bucket_bytes, memory = _values(host, f"sessions{family}")
        entry_bytes = bucket_bytes // ENTRIES_PER_BUCKET
        for at in range(bucket_bytes, len(memory) - entry_bytes + 1, entry_bytes):
            _, owner, epoch, flags = META.unpack_from(memory, at + key_bytes)
            open_entry = flags & USED and not flags & LINGER and owner != UNOWNED
            if open_entry and _is_valid(owner, epoch, states):
                shown[memory[at : at + key_bytes]] = owner
    return shown


def _key(peer: str) -> bytes:
    """Converts a peer address, as `ss` prints it, to a session key."""
    host, _, port = peer.rpartition(":")
    address = ip_address(host.strip("[]"))
    if isinstance(address, IPv6Address) and address.ipv4_mapped:
        address = address.ipv4_mapped
    family = address.version
    tail = PORT.pack(int(port)) + SLOTS[family].to_bytes(2, "little")
    return (address.packed + tail).ljust(KEY_BYTES[family], b"\0")


def sockets_of(box: Box, hosts: Iterable[int]) -> Owners:
    """Returns the service's established connections in the kernels of these hosts."""
    found: Owners = {}
    show = ["ss", "-Htn", "state", "established", "sport", "=", f":{names.VIP_PORT}"]
    for host in hosts:
        for line in box.run_in(box.host_namespace(host), show).splitlines():
            found[_key(line.split()[-1])] = host
    return found


def differences(box: Box) -> list[str]:
    """Returns one line for each live host whose table differs from the kernels' sockets."""
    truth = sockets_of(box, box.live_hosts())
    found = []
    for host in box.live_hosts():
        shown = table_of(host)
        missing = len(truth.keys() - shown.keys())
        extra = len(shown.keys() - truth.keys())
        wrong = sum(shown[key] != truth[key] for key in truth.keys() & shown.keys())
        if missing or extra or wrong:
            found.append(
                f"host {host}: {missing} of {len(truth)} missing, {wrong} wrong, {extra} extra"
            )
    return found


def wait_tables_match(box: Box) -> int:
    """Waits until every table matches the kernels' sockets, and returns the number of sockets."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while found := differences(box):
        assert time.monotonic() < deadline, "; ".join(found)
        time.sleep(POLL_S)
    return len(sockets_of(box, box.live_hosts()))
