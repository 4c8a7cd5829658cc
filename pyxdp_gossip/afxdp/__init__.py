# SPDX-License-Identifier: BSD-2-Clause
"""Provides AF_XDP for Python, usable without an agent.

An AF_XDP socket is bound to one RX queue of one interface. An XDP program selects the frames that
the socket receives; all other frames go to the kernel's stack. The program finds the socket of each
queue in an XSKMAP.

The frames are stored in a `Umem`, memory that the process shares with the kernel. At any time a
frame is held either by the application, or by the kernel for receiving, or by the kernel for
sending. Four rings pass the frames between the application and the kernel:

    application --fill--> kernel --RX--> application --TX--> kernel --completion--> application

In zero-copy mode the driver uses the same memory; in copy mode the kernel copies each frame.

The entry point is `XskSocket`, which either manages the frames itself (`_native/frame_pool.pxi`) or
exposes the four rings for bursts. An agent runs C loops on such sockets.

Close the sockets before the XDP program is detached, because the opposite order has crashed
kernels. After `kill -9` the kernel releases everything in a safe order: the pinned link holds the
program, the program holds the map, and the map drops a socket when that socket is closed
(`tests/kernel/loop/test_loop_settings.py`).
"""
