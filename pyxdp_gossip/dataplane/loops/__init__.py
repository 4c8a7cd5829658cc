# SPDX-License-Identifier: BSD-2-Clause
"""Runs a C loop (`csrc/loop/`) in one thread per RX queue, so that no packet passes through Python.

* `xsk_loops.py` decides which loops a device gets, and starts them.
* `plane.py` owns the loops' sockets and threads.
* `loop_socket.py` sizes and binds the socket of one loop.
"""
