# SPDX-License-Identifier: BSD-2-Clause
"""Finds out which hosts are alive and reachable.

`GossipCore` passes each decrypted datagram of another host to `Senders.identify` (`senders.py`),
which returns the member that sent it. `FailureDetector` then maintains that member's state. The
states and their transitions are defined in `state/member.py`.

A host joins the POP in these steps:

* `join.py` sends HELLOs to the multicast group, and reports when this host is synced. `hello.py`
  numbers the HELLOs, and matches the WELCOMEs that reply to them.
* `welcome.py` replies to a HELLO with this host's state, members and services.
* `challenge.py` makes each new incarnation reply to a fresh HELLO before it becomes a member, so
  that a replayed datagram cannot join.

While a host is a member:

* `heartbeats.py` sends this host's heartbeats.
* `failure_detector.py` suspects a member whose heartbeats stop, and probes its XDP program. If the
  program replies, only the agent is down. Otherwise the member is declared dead by quorum, and
  `reset/failed_hosts.py` decides when its clients are reset.
* `reports.py` exchanges health reports and history queries for the operators' commands.

Three faults of the setup are detected and reported: two hosts with the same id (`senders.py`), an
unsupported protocol version (`version_mismatch.py`), and a virtual machine that was restored from a
memory snapshot (`vm_rollback.py`).
"""
