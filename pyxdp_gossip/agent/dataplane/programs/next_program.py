# SPDX-License-Identifier: BSD-2-Clause
"""Chains the operator's own XDP program (`[dataplane] next_program`) behind ours.

Our program tail-calls the next program through a program array. The kernel empties such an array
once it has no open descriptor and no pin, so the array is pinned next to the links.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyxdp_gossip.linux.bpf.failures import HINTS, checked
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, open_pin
from pyxdp_gossip.linux.bpf.libxdp import lib

NAME: Final = "next_program"
# The new array is pinned under this name and then renamed. The name has no ".tmp" suffix, because a
# BPF file system allows no dots in names.
TEMPORARY_PIN: Final = "next_program_newer"


@dataclass(frozen=True, slots=True)
class Chain:
    """The load parameters that our XDP program needs in order to tail-call the next program.

    Attributes:
        maps: The program array, keyed by its name. It is empty if there is no next program.
        is_multi_buffer: Whether to load our program with multi-buffer support. Our program and the
            next program must have the same setting (bpf_prog_map_compatible() in
            kernel/bpf/core.c, Linux 6.1 and 7.3).
    """

    maps: Mapping[str, BpfMap]
    is_multi_buffer: bool


@contextmanager
def chain_to(pin: Path | None) -> Iterator[Chain]:
    """Yields a `Chain` whose program array contains the program that is pinned at `pin`.

    The array's descriptor is closed when the context exits. A BPF object that was loaded with the
    array keeps its own duplicate of the descriptor.

    Raises:
        HostError: The pin does not exist, or an XDP program cannot tail-call that program.
    """
    if pin is None:
        yield Chain({}, is_multi_buffer=True)
        return
    setting = f'[dataplane] next_program = "{pin}"'
    program = open_pin(pin, setting)
    hints = {
        **HINTS,
        errno.EINVAL: "expected the pin of an XDP program that was loaded with libbpf",
    }
    try:
        chain = checked(setting, lib.xg_chain_to(program), hints)
    finally:
        os.close(program)
    try:
        refusals = [lib.xg_may_chain(chain, flags) for flags in (lib.BPF_F_XDP_HAS_FRAGS, 0)]
        if all(refusals):
            checked(setting, refusals[1], hints)
        array = BpfMap(NAME, chain, max_entries=1, value_size=4)
        yield Chain({NAME: array}, is_multi_buffer=not refusals[0])
    finally:
        os.close(chain)


def pin_array(array: BpfMap, pins: Path) -> None:
    """Pins the array in place of the previous agent's, so that the next program stays chained."""
    array.pin(pins / TEMPORARY_PIN)
    (pins / TEMPORARY_PIN).replace(pins / NAME)


def unpin_array(pins: Path) -> None:
    """Unpins the array. The kernel frees it once no program uses it any more. Idempotent."""
    (pins / NAME).unlink(missing_ok=True)
