# SPDX-License-Identifier: BSD-2-Clause
"""Opens, pins, reads and writes the data path's BPF maps."""
