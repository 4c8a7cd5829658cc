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
exposes the four rings for bursts. An agent runs C loops on such sockets (`dataplane/loops/`).

Close the sockets before the XDP program is detached, because the opposite order has crashed
kernels. After `kill -9` the kernel releases everything in a safe order: the pinned link holds the
program, the program holds the map, and the map drops a socket when that socket is closed
(`tests/kernel/loop/test_loop_settings.py`).

    xsk.py            opens and closes a socket
    xsk_binding.py    binds it to a queue, in zero-copy or copy mode
    packet_io.py      receives and sends whole packets on it
    receive_path.py   brings an interface's frames to the sockets of `open()`
    frame_filter.py   packs the ports, addresses and EtherTypes that such a socket receives
    borrower.py       shares an interface between such sockets and a running agent
    xsk_sockets.py    opens one socket for each RX queue
    shared_filter.py  lets several processes use one filter
    link_watch.py     warns of new RX queues, and of frames that are too long
    added_queues.py   handles the RX queues that a driver adds for XDP
    udp_socket.py     serves a UDP port on such sockets, with the parts in udp/
    xsk_program.py    attaches the XDP program that redirects a queue to its socket
    xsk_types.py      defines a socket's statistics and ring addresses
    umem.py           allocates and registers a UMEM
    packet_stream.py  iterates over received packets, with or without asyncio
    native_loop.py    runs the C loop of `Forwarder.run` on sockets
    loop_waiter.py    waits for packets in an event loop
    multi_buffer.py   decides when a socket needs multi-buffer frames
    open_mode.py      chooses the mode and the frames of `open()`
    affinity.py       pins a loop to a CPU, and finds a device's NUMA node
    busy_poll.py      enables busy polling
"""
