# SPDX-License-Identifier: BSD-2-Clause
"""Measures how many connections ECMP rehashing breaks on a host that runs no agent."""
