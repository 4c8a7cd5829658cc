# SPDX-License-Identifier: BSD-2-Clause
"""Detects which XDP and BPF features a network device and its kernel support.

The entry point is `report.features()`.
"""
