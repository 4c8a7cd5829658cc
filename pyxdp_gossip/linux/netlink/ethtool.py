# SPDX-License-Identifier: BSD-2-Clause
"""Queries an interface's driver, queues and offloads through the ethtool ioctl."""

from __future__ import annotations

import array
import fcntl
import socket
import struct
import sys

from pyxdp_gossip.errors import suppress_absence

SIOCETHTOOL = 0x8946
ETHTOOL_GDRVINFO = 0x03
ETHTOOL_GRINGPARAM = 0x10
ETHTOOL_GTXCSUM = 0x16
ETHTOOL_GSTRINGS = 0x1B
ETHTOOL_GFLAGS = 0x25
ETHTOOL_GPFLAGS = 0x27
ETHTOOL_GGRO = 0x2B
ETHTOOL_GRXRINGS = 0x2D
ETHTOOL_GCHANNELS = 0x3C
ETH_FLAG_RXVLAN = 1 << 8
ETH_SS_PRIV_FLAGS = 2
ETH_GSTRING_LEN = 32
DRVINFO_BYTES = 196  # The size of struct ethtool_drvinfo.
N_PRIV_FLAGS_AT = 176  # The offset of its field n_priv_flags.
RXNFC_BYTES = 192  # The size of struct ethtool_rxnfc.


def _ethtool(name: str, command: int, size: int, argument: int = 0) -> bytes | None:
    """Returns the `size`-byte result of an ethtool GET ioctl, or None if the driver lacks it.

    /sys/class/net is not used, because /sys shows the network namespace in which it was mounted.
    After setns(), the calling thread is in a different namespace.
    """
    reply = array.array("B", struct.pack("=II", command, argument).ljust(size, b"\0"))
    request = struct.pack("16sP", name.encode(), reply.buffer_info()[0]).ljust(40, b"\0")
    with suppress_absence(f"query {name}"), socket.socket(type=socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, SIOCETHTOOL, request)
        return reply.tobytes()
    return None


def driver(name: str) -> str | None:
    """Returns the driver's name, or None if it is unknown."""
    reply = _ethtool(name, ETHTOOL_GDRVINFO, DRVINFO_BYTES)
    return (reply[4:36].split(b"\0")[0].decode("ascii", "replace") or None) if reply else None


def channels(name: str) -> tuple[int, int, int]:
    """Returns the RX and TX channels in use and the maximum for each, or zeros if unknown."""
    reply = _ethtool(name, ETHTOOL_GCHANNELS, 36)
    if reply is None:
        # A driver without channels may use fewer queues than it allocated. sfc allocates 64, and
        # reports those in use only as RX rings (efx_ethtool_get_rxnfc() in Linux 6.1).
        rings = _ethtool(name, ETHTOOL_GRXRINGS, RXNFC_BYTES) or b""
        return int.from_bytes(rings[8:16], sys.byteorder), 0, 0
    _, rx_max, tx_max, _, combined_max, rx, tx, _, combined = struct.unpack("=9I", reply)
    return rx + combined, tx + combined, min(rx_max, tx_max) + combined_max


def rx_ring_size(name: str) -> int:
    """Returns the number of descriptors in each RX ring (`ethtool -g`), or 0 if it is unknown."""
    reply = _ethtool(name, ETHTOOL_GRINGPARAM, 36)
    return 0 if reply is None else int.from_bytes(reply[20:24], sys.byteorder)  # rx_pending


def private_flags(name: str) -> dict[str, bool]:
    """Returns the driver's private flags, as `ethtool --show-priv-flags` lists them."""
    info = _ethtool(name, ETHTOOL_GDRVINFO, DRVINFO_BYTES)
    count = struct.unpack_from("=I", info, N_PRIV_FLAGS_AT)[0] if info else 0
    header = 12  # The fields of struct ethtool_gstrings in front of the strings.
    size = header + count * ETH_GSTRING_LEN
    strings = _ethtool(name, ETHTOOL_GSTRINGS, size, ETH_SS_PRIV_FLAGS) if count else None
    flags = _ethtool(name, ETHTOOL_GPFLAGS, 8)
    if strings is None or flags is None:
        return {}
    bits = int.from_bytes(flags[4:8], sys.byteorder)
    return {
        padded.split(b"\0")[0].decode("ascii", "replace"): bool(bits >> bit & 1)
        for bit, (padded,) in enumerate(struct.iter_unpack(f"{ETH_GSTRING_LEN}s", strings[header:]))
    }


def has_tx_checksum_offload(name: str) -> bool | None:
    """Returns whether TX checksum offload is enabled, or None if the driver does not report it."""
    reply = _ethtool(name, ETHTOOL_GTXCSUM, 8)
    return None if reply is None else reply[4:8] != bytes(4)


def has_gro(name: str) -> bool | None:
    """Returns whether GRO is enabled, or None if the query fails."""
    reply = _ethtool(name, ETHTOOL_GGRO, 8)
    return None if reply is None else reply[4:8] != bytes(4)


def has_rx_vlan_offload(name: str) -> bool:
    """Returns whether the interface strips VLAN tags from received frames."""
    reply = _ethtool(name, ETHTOOL_GFLAGS, 8)
    return reply is not None and bool(int.from_bytes(reply[4:8], sys.byteorder) & ETH_FLAG_RXVLAN)
