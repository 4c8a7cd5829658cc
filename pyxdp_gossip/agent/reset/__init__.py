# SPDX-License-Identifier: BSD-2-Clause
"""Sends the packets that reset a client, or that make it retransmit.

The gossip core decides which clients get these packets (`pyxdp_gossip/gossip/reset/`), and `Resets`
carries out those decisions. If no other host has a client's session, the agent injects its last
segment into the local stack, which resets the client unless the segment matches a socket. The
clients of a failed host get tickles, and the XDP program passes their answers to the stack.
"""
