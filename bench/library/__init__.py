# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of AF_XDP from Python."""
