# SPDX-License-Identifier: BSD-2-Clause
"""Measures joins, and computes the gossip traffic by the size of the POP. `suite` runs it."""
