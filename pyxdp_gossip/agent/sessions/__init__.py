# SPDX-License-Identifier: BSD-2-Clause
"""Learns which sessions this host has, and reports them to the gossip core.

`Sessions` (`sessions.py`) is the entry class. A session is learned in one of four ways:

* The sockops program reports each TCP socket that opens or closes. `event_reader.py` reads those
  events. If events were lost, `resync.py` reads all sockets again.
* A TCP session behind DNAT has no socket here, so `nat.py` follows it in conntrack.
* A UDP session is learned from the server's replies, and `udp.py` expires it when it is idle.
* A program that embeds a `Node` claims the session itself (`claims.py`).

`close_poller.py` polls the sessions whose close the kernel does not report. `lookup.py` and
`confirm.py` answer a `Node`'s queries, and `history.py` records the sessions' anomalies.
`table_sizes.py` grows the session tables.
"""
