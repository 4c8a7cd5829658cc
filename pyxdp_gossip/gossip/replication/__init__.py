# SPDX-License-Identifier: BSD-2-Clause
"""Copies each host's sessions into every other host's table.

Each host has a log: the sequence of its own opened and closed sessions, in numbered batches. The
entry points are `LocalLog` for sending and `PeerLogs` for receiving.

* `local_log.py` batches this host's socket events, sends the batches to all hosts, and keeps the
  latest batches for retransmission.
* `peer_logs.py` applies the members' batches and snapshots to the session tables. `fast_path.py`
  does the same in native code for the in-order batches of fully synced members.
* `snapshot_client.py` requests a snapshot of all sessions from each new member, and
  `snapshot_server.py` sends it. The wire format and the counters call a snapshot a "shard".
* `service_exchange.py` exchanges the hosts' service lists. `offers.py` exchanges which services
  the hosts take new connections for, and `serving.py` the state of each service.

A lost batch is repaired in two stages:

1. `nack.py`: `peer_logs.py` detects the gap from a later batch number or from a heartbeat. The
   receiver then sends a NACK, and the sender retransmits the batch.
2. `anti_entropy.py`: each heartbeat carries a digest of all the sender's sessions. If the digest
   differs from the receiver's table, the receiver pulls the digest buckets that differ. This
   repairs the batches that were never retransmitted, and differences with any other cause.
   `pruner.py` then removes the sessions that the sender no longer has.

The digests alone would repair every loss, but at a higher cost. Without NACKs and at 1% datagram
loss, four hosts with 50,000 sessions each would send about twice as much gossip, and larger POPs
far more (`tests/sim/test_repairs.py`).
"""
