# SPDX-License-Identifier: BSD-2-Clause
"""Probes the tunnel to each member for its MTU, and finds a detour if the path fails."""
