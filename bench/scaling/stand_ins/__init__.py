# SPDX-License-Identifier: BSD-2-Clause
"""Runs many hosts' gossip cores in one process, so that a real agent meets a large POP.

A stand-in is the product's gossip core with its own address, sockets and sessions. It gossips only
with the measured agent, so the work of the process grows with the hosts and not with their square.
bench/results/scaling.md lists what that leaves out.
"""

from typing import Final

# The host ids in a POP with stand-ins.
MEASURED: Final = 1
OWNER: Final = 2  # This host has a real agent too, because a stand-in cannot serve a client.
FIRST: Final = 3  # All stand-ins run in the namespace of the first.
LAST_MAX: Final = 244  # The box's subnet has no further addresses.
