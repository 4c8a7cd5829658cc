# SPDX-License-Identifier: BSD-2-Clause
"""The project's benchmarks, which compare it with other systems and with lower bounds.

`python -m bench NAME` runs one benchmark (see `__main__.py`). Each benchmark returns result rows,
which are dictionaries that `--json` saves to a file. In a row, "ours" is this project's result, and
"theirs" is the result of the system that it is compared with. The key "peer" names that system; it
does not mean another host. A "floor" is a lower bound: the cost of the least possible work.

Benchmarks:

* `forward`, `formats`, `sweep`: the forwarding rate on a veth pair. They use `link`, `sender`,
  `forwarders` and `kernel_vxlan`.
* `xdp`: the cost of one packet in the BPF programs. It uses `stray`, `answers`, `host_packets` and
  `own_sockets`.
* `planes`: the CPU time for each stray, in the XDP program and in the AF_XDP loop.
* `lookup`, `sharing`, `instructions`: the cost of a session table lookup and of one stray.
* `overhead`: the cost for the host's own traffic, which `own_traffic` generates.
* `python`: AF_XDP from Python. It uses `xsk_tasks`.
* `gossip`: the gossip protocol. It uses the `gossip_*` modules, `conntrackd` and
  `conntrack_states`.
* `busy`: real agents in the steady state of a busy POP. It uses `event_feed`.
* `scaling`: the cost per host by POP size. It uses the `scaling_*` modules.
* `micro/`: single calls, measured by pytest-benchmark.

Shared code:

* `machine` describes the machine and summarizes samples.
* `world` creates network namespaces and runs processes in them.
* `programs` builds the helper programs in `csrc/` and `bpf/`.
* `result_file` reads and writes results, and `compare` compares two result files.
* `report`, `report_sections` and `plots` write docs/measurements/benchmarks.md.
"""
