# SPDX-License-Identifier: BSD-2-Clause
"""Copies each host's sessions, and its list of services, to every other host.

Each host has a log: the sequence of its own opened and closed sessions, in numbered batches. The
entry points are `LocalLog` for sending and `PeerLogs` for receiving. A new member's sessions arrive
as a snapshot, which the wire format and the counters call a "shard".

A lost batch is repaired in two stages:

1. The receiver detects the gap from a later batch number or from a heartbeat. It then sends a NACK,
   and the sender retransmits the batch.
2. Each heartbeat carries a digest of all the sender's sessions. If the digest differs from the
   receiver's table, the receiver pulls the digest buckets that differ, and removes the sessions
   that the sender no longer has. This repairs the batches that were never retransmitted, and
   differences with any other cause.

The digests alone would repair every loss, but at a higher cost. Without NACKs and at 1% datagram
loss, four hosts with 50,000 sessions each would send about twice as much gossip, and larger POPs
far more (`tests/sim/test_repairs.py`).
"""
