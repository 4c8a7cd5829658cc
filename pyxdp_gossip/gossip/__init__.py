# SPDX-License-Identifier: BSD-2-Clause
"""The sans-IO gossip core: bytes, events and time in; bytes, events and timers out.

Each host announces the sessions that its kernel has, so that every other host can forward their
strays to it. Gossip is advice, because the kernels' sockets decide: a session that is missing in
a table costs a flood or a question. No host leads, and each decides by what it has received.

`GossipCore` (`core.py`) passes events and messages to these parts:

* Membership: a new host greets the group and proves that it runs now (`join.py`, `newcomers.py`).
  From then on its heartbeats count. If they stop, the others probe it, and declare it dead
  together (`membership.py`).
* Logs: a host's opened and closed sessions leave in numbered batches (`own_log.py`). The others
  follow them (`peer_logs.py`; `steady.py` is the fast path). A new member pulls what is older
  from each host, which is its shard (`pulls.py`, `shard_service.py`).
* Repair: a NACK asks for a missing batch (`repair.py`). Each heartbeat has a digest of all the
  host's sessions. If it differs, the parts that differ are pulled (`anti_entropy.py`), which also
  mends tables that no lost batch explains. Digests alone would do, but where one datagram in a
  hundred is lost, four hosts with 50,000 sessions each would send about twice as much gossip,
  and larger POPs far more (`tests/sim/test_repairs.py`).
* Questions: if no table has a stray's session, the XDP programs of all other hosts are asked
  whether their kernels have it (`doubts.py`, `program_questions.py`). Only if none has it, or
  `silence_ms` is over, is its client reset. Where there are too many to ask, this host's XDP
  program resets those that retransmit (`unasked.py`), provided that the tables are complete
  (`completeness.py`).

If two hosts claim one session, the later claim wins, and the other host closes its own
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
