# SPDX-License-Identifier: BSD-2-Clause
"""Runs a C loop (`csrc/loop/`) in one thread per RX queue, so that Python touches no packet."""
