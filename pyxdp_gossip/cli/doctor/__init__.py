# SPDX-License-Identifier: BSD-2-Clause
"""Checks whether a host is set up correctly for an agent, and collects data for bug reports.

The entry point is `checks.examine()`. Each check takes a `CheckContext` and yields findings.

    command.py           implements `doctor`
    checks.py            lists and runs the checks
    finding.py           defines the input and the result of a check
    host.py              checks the kernel, privileges, files and mounts
    programs.py          loads the BPF programs with the agent's capabilities
    network.py           checks the interface, paths, services and agent
    peers.py             checks the other hosts' keys, clocks and MTUs
    mtu_probe.py         tests the MTU to another host by ICMP echo
    networkd.py          reads whether systemd-networkd deletes the announced routes
    routing_daemon.py    checks that a routing daemon reads the announce table
    support_command.py   implements `support`
    anonymize.py         removes addresses and tokens from a support archive
"""
