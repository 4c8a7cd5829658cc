# SPDX-License-Identifier: BSD-2-Clause
"""Loads, attaches and pins BPF objects, maps and links.

The entry point is `libbpf.BpfObject`. The compiled programs (`*.bpf.o`) are in this folder too.
"""
