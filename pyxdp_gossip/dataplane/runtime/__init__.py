# SPDX-License-Identifier: BSD-2-Clause
"""The parts of `Dataplane` that the agent uses while the programs run.

* `program_config.py` publishes the programs' configuration.
* `peers.py` writes the header templates and the accepted peers.
* `reports.py` reads the counters and the services' sockets.
* `queries.py` runs the programs on the agent's own frames.
* `xsk_control.py` starts and stops the AF_XDP loops, or lends their queues.
* `arrivals.py` reads whether the router sends clients here.
"""
