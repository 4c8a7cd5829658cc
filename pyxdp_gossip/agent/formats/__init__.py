# SPDX-License-Identifier: BSD-2-Clause
"""Packs, parses and describes what the agent exchanges with XDP programs, without I/O."""
