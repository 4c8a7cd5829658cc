# SPDX-License-Identifier: BSD-2-Clause
"""Measures forwarding between two ports that are cabled together, on any NIC."""
