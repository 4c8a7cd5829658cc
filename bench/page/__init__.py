# SPDX-License-Identifier: BSD-2-Clause
"""Turns result rows into tables, and into bench/results/benchmarks.md."""
