# SPDX-License-Identifier: BSD-2-Clause
"""Loads, attaches and pins one host's BPF programs and maps.

The entry point is `Dataplane`. The agent uses it to load and attach the programs, to write their
maps and to read their counters. All decisions about packets are made in `csrc/bpf/`.

The data path has three parts with different lifetimes:

* Maps hold sessions, owners, header templates, accepted peers and counters. They are pinned in a
  BPF file system, with a *stamp* that records their layout, host id and services. The next agent
  adopts the maps if the stamp matches. Otherwise it creates new maps, and copies the peers and
  their sessions. In both cases it reads this host's sessions from the kernel's sockets.
* Programs are attached by links, which are pinned too, so they outlive a killed agent. There is a
  sockops program on the cgroup and an XDP program on each interface. A new agent replaces the XDP
  program atomically, so every packet is handled by the old or by the new program.
* AF_XDP loops run in the agent's process. While the loops are stopped, the XDP program forwards
  packets by itself instead of redirecting them to the loops.

Accordingly, `abandon()` stops the loops and leaves the programs attached, `close()` also frees the
process's resources, and only `detach()` removes programs and pins. Only the agent writes the
tables, from one thread. The programs, the loops and other processes read them without a lock.
"""
