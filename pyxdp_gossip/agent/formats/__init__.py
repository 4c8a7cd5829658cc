# SPDX-License-Identifier: BSD-2-Clause
"""Packs and parses what the agent exchanges with XDP programs, without I/O."""
