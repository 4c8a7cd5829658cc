# SPDX-License-Identifier: BSD-2-Clause
"""Holds the state that the protocol's parts share.

`GossipCore` builds one `Context` (`context.py`), and passes it to the parts. The context holds:

* `clock.py`: the hybrid logical clock, and the schedule of the heartbeats.
* `outbox.py`: the queue of outgoing datagrams. `accusations.py` packs accusations for it.
* `counters.py`: the gossip's counters.

The other hosts are described by:

* `member.py`: the state of one peer, and the table of its state transitions.
* `member_table.py`: all peers, and which peers' entries in the session tables are valid.
* `service_map.py`: a peer's services, translated to this host's slots.
* `batch_window.py`: which batches of a peer's log have arrived, and which are missing.

`rate_limit.py` has the token buckets and once-per-interval limits that several parts use.
`stalls.py` detects that this agent did not run for a while.
"""
