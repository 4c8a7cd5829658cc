# SPDX-License-Identifier: BSD-2-Clause
"""Generates files that are checked in, and downloads programs for the tests and benchmarks."""
