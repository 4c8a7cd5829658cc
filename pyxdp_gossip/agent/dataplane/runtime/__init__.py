# SPDX-License-Identifier: BSD-2-Clause
"""The parts of `Dataplane` that the agent uses while the programs run."""
