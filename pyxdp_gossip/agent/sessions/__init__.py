# SPDX-License-Identifier: BSD-2-Clause
"""Learns which sessions this host has, and reports them to the gossip core.

`Sessions` is the entry class. A session is learned in one of four ways:

* The sockops program reports each TCP socket that opens or closes. If such events were lost, all
  sockets are read again.
* A TCP session behind DNAT has no socket here, so it is followed in conntrack.
* A UDP session is learned from the server's replies, and expires when it is idle.
* A program that embeds a `Node` claims the session itself.

A session whose close the kernel does not report is polled.
"""
