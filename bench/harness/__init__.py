# SPDX-License-Identifier: BSD-2-Clause
"""The code that all benchmarks share: namespaces, programs, statistics and result files."""
