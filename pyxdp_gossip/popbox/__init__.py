# SPDX-License-Identifier: BSD-2-Clause
"""Builds a "POP in a box": a router, hosts, proxies and clients in network namespaces.

A box carries real packets on one machine. The `demo` command, the tests and the benchmarks use it.
The entry point is the context manager `Box`, in `box.py`.

* Network: `names.py` defines names and addresses, `network.py` writes the set-up scripts, and
  `routes.py` writes the router's ECMP routes. `bgp.py` runs BIRD instead of static routes, and
  `observer.py` counts the hosts' replies at the router. `namespaces.py` creates the namespaces.
  `distance.py` delays and drops a client's packets.
* Processes: `commands.py` runs short commands, and `processes.py` runs long-lived processes in the
  cgroups of `cgroups.py`. `agents.py` and `proxy.py` configure the agents and the proxies, and
  `certificate.py` writes a TLS certificate.
* Clients: `client.py` is the HTTP/1.1 client process, which `crowd.py` controls. `stream.py` opens
  new connections at a steady rate. `http3/` has the clients and servers for HTTP/3.
* Demo: `comparison.py` runs one phase without agents and one with agents. `phase.py` applies the
  ECMP changes from `changes.py`. With `--bgp`, `reboots.py` reboots the hosts instead.
* Failures: `failures.py` defines the exception, and `leftovers.py` removes a box, even after a
  crash. With `interrupts.py`, a program removes its box after SIGTERM or SIGHUP.
  `requirements.py` probes for what a box needs from the kernel.
"""

from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.observer import Observed

__all__ = ["Box", "BoxError", "Observed"]
