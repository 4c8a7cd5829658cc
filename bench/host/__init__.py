# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of the cost for a host's own traffic."""
