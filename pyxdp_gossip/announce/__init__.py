# SPDX-License-Identifier: BSD-2-Clause
"""Announces this host's VIPs while its proxy is healthy.

A VIP is announced by a route in a dedicated kernel table. A routing daemon (BIRD or FRR) reads that
table and exports the routes by BGP. The entry point is `announcer.Announcer`.

    announcer.py      maintains the routes
    checker.py        runs the health checks in a thread, also on a host that announces nothing
    health_check.py   checks a proxy once by TCP or HTTP
    rise_fall.py      turns a series of check results into "up" or "down"
    policy.py         chooses the metric of each VIP's route
    routes.py         reconciles the kernel table with the wanted routes
    stale_routes.py   finds the routes that an earlier agent left
"""
