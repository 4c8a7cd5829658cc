# SPDX-License-Identifier: BSD-2-Clause
"""Holds the state that the protocol's parts share.

`GossipCore` builds one `Context`, with the clock, the outgoing datagrams and the counters, and one
`MemberTable` for the other hosts. It passes both to the parts.
"""
