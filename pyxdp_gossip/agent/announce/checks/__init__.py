# SPDX-License-Identifier: BSD-2-Clause
"""Runs the health checks of the proxy, and counts their results."""
