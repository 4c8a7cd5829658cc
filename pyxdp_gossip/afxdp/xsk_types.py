# SPDX-License-Identifier: BSD-2-Clause
"""Defines the statistics and the ring addresses of an AF_XDP socket."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol


class NumpyArray(Protocol):
    """A numpy array, which type checkers do not accept as a `Buffer` before Python 3.12."""

    @property
    def __array_interface__(self) -> dict[str, Any]: ...


if TYPE_CHECKING:
    from typing_extensions import Buffer

    # pdoc executes this block, so it cannot import the same union from the stub of `_native`.
    Words = Buffer | NumpyArray


@dataclass(frozen=True, slots=True)
class XskStatistics:
    """The kernel's counters for one socket since its creation. `lost` is the most important one.

    Attributes:
        rx_dropped: the packets dropped because they exceeded a Umem frame or no frame was free.
        rx_invalid_descs: the addresses on the fill ring that were outside the Umem.
        tx_invalid_descs: the descriptors on the TX ring that the kernel refused.
        rx_ring_full: the packets dropped because the RX ring was full.
        rx_fill_ring_empty: how often the kernel found no frame on the fill ring.
        tx_ring_empty: how often the kernel found no frame on the TX ring, which is harmless.

    Source: struct xdp_statistics of linux/if_xdp.h.
    """

    rx_dropped: int
    rx_invalid_descs: int
    tx_invalid_descs: int
    rx_ring_full: int
    rx_fill_ring_empty: int
    tx_ring_empty: int

    @property
    def lost(self) -> int:
        """The number of received packets that were dropped, `rx_dropped + rx_ring_full`."""
        return self.rx_dropped + self.rx_ring_full


@dataclass(frozen=True, slots=True)
class RingAddresses:
    """The memory addresses of libxdp's four ring structs for one socket."""

    fill: int
    completion: int
    rx: int
    tx: int
