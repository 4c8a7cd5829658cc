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

* `dataplane.py` defines `Dataplane`, which owns the life cycle and the parts for the other jobs.
* `settings.py` derives the programs' settings from the configuration.
* `uplink_choice.py` fills in this host's interfaces, and `identity.py` its id.
* `uplink.py` describes an interface that receives client traffic.
* `attachments.py` attaches, restores and detaches all programs.
* `xdp_program.py` attaches the XDP program by a link or through libxdp's dispatcher.
* `table_growth.py` enlarges a session table while packets flow.
* `detach.py` removes the programs and pins that a killed agent left behind.
* `live_tables.py` copies a running agent's tables for another process.
* `live_explain.py` explains a frame's verdict from the live tables and sockets.
* `runtime/` configures and queries the running programs.
* `loops/` runs the AF_XDP loops.
* `adoption/` takes over the previous agent's maps, or their contents.
* `maps/` opens, pins, reads and writes the maps.
* `programs/` attaches, pins and runs individual programs.
* `checks/` finds host settings that break forwarding.
"""
