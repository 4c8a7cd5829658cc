# SPDX-License-Identifier: BSD-2-Clause
"""The project's benchmarks, which compare it with other systems and with lower bounds.

`python -m bench NAME` runs one benchmark, and `python -m bench --help` lists them. Each returns
result rows, which are dictionaries that `--json` saves to a file. In a row, "ours" or "value" is
this project's result, and "theirs" is that of the system that it is compared with. The key "peer"
names that system; it does not mean another host. A "floor" is the cost of the least possible work.

| folder | benchmarks | subject |
|---|---|---|
| `host/` | overhead, busy | the cost for a host's own traffic |
| `packet/` | xdp | one packet in the BPF programs |
| `veth/` | backlog, forward, formats, planes, sweep | forwarding over a veth pair |
| `nic/` | nic | forwarding between two ports that are cabled together, also in zero-copy mode |
| `table/` | lookup, loop, sharing, instructions | the session table, and the loop without a NIC |
| `gossip/` | gossip | the protocol, and conntrackd |
| `scaling/` | scaling | an agent's costs by the size of the POP, among stand-ins |
| `library/` | python | AF_XDP from Python |
| `micro/` | | single calls, measured by pytest-benchmark |

`harness/` has what they share, and builds the programs in `csrc/` and `bpf/`. `page/` writes
bench/results/benchmarks.md.
"""
