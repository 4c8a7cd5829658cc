# SPDX-License-Identifier: BSD-2-Clause
"""Simulates a POP in virtual time, and checks its invariants under injected faults.

The gossip cores and session tables are the real ones. The network, the kernels and the router are
models. The entry point is `run.simulate`, which the `sim` command calls once for each seed.
"""
