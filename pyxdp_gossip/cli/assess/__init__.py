# SPDX-License-Identifier: BSD-2-Clause
"""Measures how many connections ECMP rehashing breaks on a host that runs no agent.

command.py   implements `assess`, and is the entry point
capture.py   attaches the BPF programs that report broken connections
bursts.py    counts the broken connections, and finds the bursts that ECMP changes cause
"""
