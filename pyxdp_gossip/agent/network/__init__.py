# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the agent's sockets, routes and interfaces in step with the network.

`Network` is the entry class. After a netlink notification, it attaches the data path again, adapts
the AF_XDP loops, and rebuilds the header templates. After a change of the membership, it updates
the templates and the destinations of unicast gossip. It also sends the probes and socket queries to
the peers' XDP programs.
"""
