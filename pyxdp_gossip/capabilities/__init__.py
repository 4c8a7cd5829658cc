# SPDX-License-Identifier: BSD-2-Clause
"""Detects which XDP and BPF features a network device and its kernel support.

The package is at the top level, not in `linux/`, because stored pickles name it.

The entry point is `report.features()`.
"""
