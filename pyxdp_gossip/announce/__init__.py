# SPDX-License-Identifier: BSD-2-Clause
"""Announces this host's VIPs while its proxy is healthy.

A VIP is announced by a route in a dedicated kernel table. A routing daemon (BIRD or FRR) reads that
table and exports the routes by BGP.

    policy.py         decides on the routes, the ready file, the node's label and a drain
    facts.py          defines the inputs of that decision
    debounce.py       decides how long a fault must last before the policy acts on it
    report_table.py   arranges the peers' reports by service
    silence.py        times how long a withdrawn host waits for a silent peer
    announcer.py      maintains the routes
    checker.py        runs the health checks in a thread, also on a host that announces nothing
    health_check.py   checks a proxy once by TCP or HTTP
    shared_checks.py  lets the VIPs of one wildcard listener share a check
    rise_fall.py      turns a series of check results into "up" or "down"
    routes.py         reconciles the kernel table with the wanted routes
    stale_routes.py   finds the routes that an earlier agent left
"""
