# SPDX-License-Identifier: BSD-2-Clause
"""Computes and simulates the cost per host by the size of the POP. `suite` runs it."""
