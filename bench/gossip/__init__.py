# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of the gossip protocol. `suite` runs them."""
