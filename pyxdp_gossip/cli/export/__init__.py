# SPDX-License-Identifier: BSD-2-Clause
"""Serves a host's metrics to Prometheus, from a process that is separate from the agent."""
