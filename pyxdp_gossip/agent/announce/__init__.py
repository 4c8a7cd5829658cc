# SPDX-License-Identifier: BSD-2-Clause
"""Announces this host's VIPs while its proxy is healthy.

A VIP is announced by a route in a dedicated kernel table. A routing daemon (BIRD or FRR) reads that
table and exports the routes by BGP.
"""
