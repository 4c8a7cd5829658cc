# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the agent's sockets, routes and interfaces in step with the network.

`Network` (`network.py`) is the entry class. Its parts follow two kinds of change:

* Changes in the kernel. `underlay.py` reacts to netlink notifications by calling three modules:
  `interfaces.py` attaches the data path again, `rx_queues.py` adapts the AF_XDP loops, and
  `routing.py` rebuilds the header templates from the routes and neighbours.
* Changes of the membership. `peers.py` applies the gossip core's events to the templates and to the
  destinations of unicast gossip. `discovery.py` resolves the configured members.

`gossip_socket.py` sends and receives the gossip, and wakes the agent if it is urgent. `probes.py`
sends probes and socket queries to the peers' XDP programs, and measures the paths from the peers.
`echoes.py` tests that the packets which the peers forward arrive here.
"""
