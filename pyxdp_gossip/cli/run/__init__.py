# SPDX-License-Identifier: BSD-2-Clause
"""Runs the agent as a daemon."""
