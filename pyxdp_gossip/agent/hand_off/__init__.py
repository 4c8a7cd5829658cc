# SPDX-License-Identifier: BSD-2-Clause
"""Maintains the rules by which the XDP program hands new connections to other hosts.

The entry point is `hand_off.HandOff`. csrc/bpf/lib/hand_off.h describes what happens to a packet.
"""
