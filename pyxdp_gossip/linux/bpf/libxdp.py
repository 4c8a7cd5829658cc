# SPDX-License-Identifier: BSD-2-Clause
"""Imports the cffi module over libxdp and libbpf, or reports which packages must be installed."""

from pyxdp_gossip.errors import HostError

try:
    from pyxdp_gossip._native.libxdp import ffi, lib
except ImportError as error:
    raise HostError(
        f"{str(error).partition(':')[0]} cannot be loaded: install libxdp1 and libbpf1 (Debian, "
        "Ubuntu), or libxdp and libbpf (Fedora)"
    ) from None

__all__ = ["ffi", "lib"]
