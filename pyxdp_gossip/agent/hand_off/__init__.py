# SPDX-License-Identifier: BSD-2-Clause
"""Maintains the rules by which the XDP program hands new connections to other hosts.

The entry point is `hand_off.HandOff`. csrc/bpf/lib/hand_off.h describes what happens to a packet.

    hand_off.py        writes the rules
    offers.py          announces this host's offers, and which of them get no clients
    takers.py          chooses the hosts that get a service's connections
    suspension.py      excludes a host whose hand-offs fail
    taker_failures.py  reads the XDP program's counts of such hand-offs
"""
