# SPDX-License-Identifier: BSD-2-Clause
"""Sends the packets that reset a client, or that make it retransmit.

The gossip core decides which clients get these packets (`pyxdp_gossip/gossip/reset/`). `Resets`
is the entry class, and carries out those decisions:

* `resets.py` hands a client whose session no other host has to the local stack. It injects the
  client's last segment, and the stack resets the client unless the segment matches a socket.
* `scheduler.py` sends tickles to the clients of a failed host. A client answers a tickle, and the
  XDP program passes that answer to the stack, which resets the client. `follow_ups.py` computes
  when each held client is prompted to send again, and `pacer.py` limits the rate.
* `packets.py` builds all these packets, and sends those for clients from raw sockets.
"""
