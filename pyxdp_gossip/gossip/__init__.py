# SPDX-License-Identifier: BSD-2-Clause
"""Implements the gossip protocol between the hosts of one point of presence (POP), without I/O.

Each host announces the sessions that its kernel has, so that every other host can forward their
strays to that owner. The gossip is only advisory, because the kernels' sockets have the final say.
A session that is missing from a table causes a flood or a socket query, but its connection
survives. There is no leader, and each host decides from the messages that it has received.

The entry point is `GossipCore` (`core.py`). Its caller passes in datagrams, events (`events.py`)
and the time, and gets back datagrams, events and the next timer. `parts.py` creates the following
parts, and `sections.py` passes the received sections to them:

* `membership/` finds out which hosts are alive and reachable. A new host sends HELLOs, and proves
  that it is running. If its heartbeats stop, the other hosts probe it, and declare it dead by
  quorum.
* `replication/` copies each host's sessions into every other host's table. Opened and closed
  sessions are sent in numbered batches, and a host that joins pulls a snapshot from each member.
  A lost batch is repaired by a NACK and a retransmission (`replication/nack.py`). Any remaining
  difference is found by the digest in each heartbeat (`replication/anti_entropy.py`).
* `reset/` decides when a client is reset because no reachable host has its session.
  `reset/verdicts.py` decides for one client, from the replies of the other hosts' XDP programs, and
  `reset/failed_hosts.py` decides for all clients of a failed host. The reset itself is triggered
  outside the core, by `agent/reset/` or by the XDP program. `reset/__init__.py` lists all cases.
* `state/` holds the state that these parts share: members, clock, counters and outgoing datagrams.
* `wire/` converts between bytes and messages, and `sealing.py` encrypts and decrypts datagrams.

If two hosts claim the same session, the later claim wins, and the other host withdraws its claim
(`csrc/records/merge.h`). The formats of all messages are in docs/wire-format.md.
"""

from pyxdp_gossip._native import OwnershipLog
from pyxdp_gossip.errors import PeerError
from pyxdp_gossip.gossip.core import GossipCore, LocalHost
from pyxdp_gossip.gossip.events import (
    AskKernel,
    Drain,
    KernelAnswer,
    KeysChanged,
    Leave,
    Misdirected,
    Misses,
    PathChanged,
    ProbeAnswered,
    ProbeWanted,
    ServicesChanged,
    SocketEvents,
)
from pyxdp_gossip.gossip.sealing import Envelope

__all__ = [
    "AskKernel",
    "Drain",
    "Envelope",
    "GossipCore",
    "KernelAnswer",
    "KeysChanged",
    "Leave",
    "LocalHost",
    "Misdirected",
    "Misses",
    "OwnershipLog",
    "PathChanged",
    "PeerError",
    "ProbeAnswered",
    "ProbeWanted",
    "ServicesChanged",
    "SocketEvents",
]
