# SPDX-License-Identifier: BSD-2-Clause
"""Shows a live view of the POP in a terminal, from a process that is separate from the agent."""
