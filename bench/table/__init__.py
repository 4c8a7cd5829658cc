# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of the session table."""
