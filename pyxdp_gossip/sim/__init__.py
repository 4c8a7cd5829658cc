# SPDX-License-Identifier: BSD-2-Clause
"""Simulates a POP in virtual time, and checks its invariants under injected faults.

The gossip cores and session tables are the real ones. The network, the kernels and the router are
models. The entry point is `run.simulate`, which the `sim` command calls once for each seed.

* `run.py` runs one seed and generates the client load.
* `pop.py` holds a simulation's state and checks its invariants.
* `agents.py` runs the gossip cores on the virtual clock.
* `costs.py` charges the agents CPU time for their work.
* `core.py` extends the gossip core with hooks for the simulator.
* `host.py` models one host and its sockets.
* `datapath.py` models the XDP program, and `hand_off.py` its hand-off of new connections.
* `network.py` models delay, loss, duplication, reordering and partitions.
* `nemesis.py` injects the faults.
* `merge_invariants.py` checks the merge rules each time that a record is applied.
* `reset_deadline.py` checks that the clients of ended sessions are reset in time.
* `shared_envelope.py` decrypts each datagram once for all its receivers.
"""
