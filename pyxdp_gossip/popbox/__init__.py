# SPDX-License-Identifier: BSD-2-Clause
"""Builds a "POP in a box": a router, hosts, proxies and clients in network namespaces.

A box carries real packets on one machine. The `demo` command, the tests and the benchmarks use it.
The entry point is the context manager `Box`. A box can be removed even after a crash, because all
its names contain the id of the process that built it.
"""

from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.observer import Observed

__all__ = ["Box", "BoxError", "Observed"]
