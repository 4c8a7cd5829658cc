# SPDX-License-Identifier: BSD-2-Clause
"""Finds out which hosts are alive and reachable.

`GossipCore` passes each decrypted datagram of another host to `Senders.identify`, which returns the
member that sent it. `FailureDetector` then maintains that member's state. The states and their
transitions are defined in `state/member.py`.

A joining host sends HELLOs, and each member replies with a WELCOME that has its state, members and
services. A new incarnation must reply to a fresh HELLO before it becomes a member, so that a
replayed datagram cannot join.

A member whose heartbeats stop is suspected, and its XDP program is probed. If the program replies,
only the agent is down. Otherwise the member is declared dead by quorum.

Three faults of the setup are detected and reported: two hosts with the same id, an unsupported
protocol version, and a virtual machine that was restored from a memory snapshot.
"""
