# SPDX-License-Identifier: BSD-2-Clause
"""Benchmarks of one packet in the BPF programs."""
