# SPDX-License-Identifier: BSD-2-Clause
"""Measures an agent's costs by the size of the POP. `suite` runs it."""
