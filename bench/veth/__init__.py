# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of forwarding over a veth pair."""
