# SPDX-License-Identifier: BSD-2-Clause
"""Wraps the kernel's interfaces, for both the library and the agent."""
